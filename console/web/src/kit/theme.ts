// Light or dark. The theme follows the system until the user chooses one.

import { Store } from "./store";

export type ThemeChoice = "system" | "light" | "dark";

const STORAGE_KEY = "theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

function apply(): { choice: ThemeChoice; applied: "light" | "dark" } {
  const stored = localStorage.getItem(STORAGE_KEY);
  const choice = stored === "light" || stored === "dark" ? stored : "system";
  const system = systemIsDark.matches ? "dark" : "light";
  const applied = choice === "system" ? system : choice;
  document.documentElement.dataset.theme = applied;
  return { choice, applied };
}

export const theme = new Store(apply());
systemIsDark.addEventListener("change", () => theme.set(apply()));

export function chooseTheme(choice: ThemeChoice) {
  localStorage.setItem(STORAGE_KEY, choice);
  theme.set(apply());
}

/** The current value of a CSS variable, for drawing on a canvas. */
export function cssVariable(variable: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(variable).trim();
}
