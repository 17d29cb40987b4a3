// The theme follows the system until the user chooses one.

const KEY = "theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function current(): string {
  return localStorage.getItem(KEY) ?? (prefersDark.matches ? "dark" : "light");
}

export function applyTheme(): void {
  document.documentElement.dataset.theme = current();
}

export function toggleTheme(): void {
  localStorage.setItem(KEY, current() === "dark" ? "light" : "dark");
  applyTheme();
}

prefersDark.addEventListener("change", applyTheme);
