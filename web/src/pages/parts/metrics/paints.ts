// Tile colors. They are resolved once per theme, because a canvas cannot use CSS variables.
import { useEffect, useState } from "preact/hooks";
import { resolve } from "../../../graph";

export interface Paints {
  line: string;
  soft: string;
  text: string;
  mark: string;
  /** extraLines holds the colors of the second and later lines. */
  more: string[];
}

const look = (): Paints => ({
  line: resolve("var(--series-1)"),
  soft: resolve("color-mix(in srgb, var(--series-1) 16%, transparent)"),
  text: resolve("var(--text)"),
  mark: resolve("var(--soft)"),
  more: [2, 3, 4, 5, 6].map(n => resolve(`var(--series-${n})`)),
});

/** usePalette returns the tile colors and updates them when the theme changes. */
export function usePaints(): Paints {
  const [paint, setPaint] = useState(look);
  useEffect(() => {
    const again = () => setPaint(look());
    const system = matchMedia("(prefers-color-scheme: dark)");
    const root = new MutationObserver(again);
    system.addEventListener("change", again);
    root.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    return () => {
      system.removeEventListener("change", again);
      root.disconnect();
    };
  }, []);
  return paint;
}
