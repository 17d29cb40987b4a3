// What every view knows about the cluster.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Address, Cluster, Reference } from "./types";

export const ClusterContext = createContext<Cluster | undefined>(undefined);

export function useCluster(): Cluster {
  const cluster = useContext(ClusterContext);
  if (!cluster) throw new Error("no cluster");
  return cluster;
}

/** The selected namespace. Empty means all. */
export function useNamespace(): string {
  const { namespace } = useCluster();
  return new URLSearchParams(location.search).get("ns") ?? namespace;
}

/** `undefined` if the server does not have the kind. */
export function addressOf(cluster: Cluster, { apiVersion, kind, namespace, name }: Reference): Address | undefined {
  const group = apiVersion.includes("/") ? apiVersion.split("/")[0] : "";
  const found = cluster.kinds.find((known) => known.kind === kind && (known.group === group || !apiVersion));
  return found && { resource: found.resource, namespace: found.namespaced ? namespace : "", name };
}
