// Signing in, calls and subscriptions.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Address, Message, Problem } from "./types";

const TOKEN_KEY = "session";
const RECONNECT_MS = 1000;
export const UNREACHABLE: Problem = { code: 0, message: "The skiff console command is not running." };

export type Session = "valid" | "missing" | "unreachable";

function token(): string {
  return localStorage.getItem(TOKEN_KEY) ?? "none";
}

function post(endpoint: string, bearer: string, body?: object): Promise<Response> {
  const headers = { authorization: `Bearer ${bearer}` };
  return fetch(`/api/${endpoint}`, { method: "POST", headers, body: JSON.stringify(body) });
}

/** Exchanges the token of a sign-in link for the session's, if the URL has one. */
export async function signIn(): Promise<Session> {
  const link = /^#token=([\w-]+)$/.exec(location.hash)?.[1];
  try {
    if (link) {
      history.replaceState(null, "", location.pathname + location.search);
      const response = await post("sign-in", link);
      if (response.ok) {
        localStorage.setItem(TOKEN_KEY, (await response.json()).data);
        return "valid";
      }
    }
    return (await post("session", token())).ok ? "valid" : "missing";
  } catch {
    return "unreachable";
  }
}

/** Rejects with an Error that has the fields of the server's `Problem`. */
export async function call<T>(object: Address, action: string, options: object = {}): Promise<T> {
  const response = await post("call", token(), { object, action, ...options }).catch((): never => {
    throw new Error(UNREACHABLE.message);
  });
  const message: Message<T> = await response.json();
  if ("error" in message) throw Object.assign(new Error(), message.error);
  return message.data;
}

export function openSocket(view: object): WebSocket {
  const query = encodeURIComponent(JSON.stringify(view));
  return new WebSocket(`ws://${location.host}/api/watch?${query}`, ["skiff.console", `token.${token()}`]);
}

/** Reconnects until the returned function is called. */
function subscribe<T>(view: object, onMessage: (message: Message<T>) => void): () => void {
  let socket: WebSocket;
  let timer: number | undefined;
  const connect = (): void => {
    socket = openSocket(view);
    socket.onmessage = (event) => onMessage(JSON.parse(event.data));
    socket.onclose = () => {
      onMessage({ error: UNREACHABLE });
      timer = window.setTimeout(connect, RECONNECT_MS);
    };
  };
  connect();
  return () => {
    clearTimeout(timer);
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
}

/** After an error, `data` is still the last state. */
export type Loaded<T> = { data?: T; error?: Problem };

/** Follows a view, and folds its messages into one state. `null` follows nothing. */
export function useFold<M, T>(view: object | null, fold: (state: T | undefined, message: M) => T): Loaded<T> {
  const key = JSON.stringify(view);
  const [state, setState] = useState<Loaded<T> & { key: string }>({ key });
  const latestFold = useRef(fold);
  latestFold.current = fold;
  // The server starts on the view while the browser paints.
  useLayoutEffect(() => {
    if (key === "null") return;
    let data: T | undefined;
    return subscribe<M>(JSON.parse(key), (message) => {
      if ("data" in message) data = latestFold.current(data, message.data);
      setState({ key, data, error: "error" in message ? message.error : undefined });
    });
  }, [key]);
  return state.key === key ? state : {};
}

/** Follows a view whose every message is its whole state. */
export function useView<T>(view: object | null): Loaded<T> {
  return useFold<T, T>(view, (_, message) => message);
}

/** The first message of a view. Unlike a subscription, it is never requested again. */
export function firstMessage<T>(view: object): Promise<Loaded<T>> {
  const socket = openSocket(view);
  return new Promise<Loaded<T>>((resolve) => {
    socket.onmessage = (event) => resolve(JSON.parse(event.data));
    socket.onclose = () => resolve({ error: UNREACHABLE });
  }).finally(() => socket.close());
}

/** Repeats a call that only reads, until it succeeds, and whenever `version` changes. */
export function useCall<T>(object: Address, action: string, version: string = ""): Loaded<T> {
  const [state, setState] = useState<Loaded<T>>({});
  const key = JSON.stringify(object);
  useEffect(() => {
    let isCurrent = true;
    const attempt = (): void => {
      if (!isCurrent) return;
      call<T>(JSON.parse(key), action).then(
        (data) => isCurrent && setState({ data }),
        (error: Error) => {
          if (isCurrent) setState({ error: { code: 500, message: error.message } });
          setTimeout(attempt, 3 * RECONNECT_MS);
        },
      );
    };
    attempt();
    return () => {
      isCurrent = false;
    };
  }, [key, action, version]);
  return state;
}
