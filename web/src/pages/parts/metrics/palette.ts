// Tile colors. They are resolved once per theme, because a canvas cannot use CSS variables.
import { useEffect, useState } from "preact/hooks";
import { resolveColor } from "../../../graph";

export interface Palette {
  line: string;
  soft: string;
  text: string;
  highlight: string;
  /** extraLines holds the colors of the second and later lines. */
  extraLines: string[];
}

const resolvePalette = (): Palette => ({
  line: resolveColor("var(--series-1)"),
  soft: resolveColor("color-mix(in srgb, var(--series-1) 16%, transparent)"),
  text: resolveColor("var(--text)"),
  highlight: resolveColor("var(--soft)"),
  extraLines: [2, 3, 4, 5, 6].map(n => resolveColor(`var(--series-${n})`)),
});

/** usePalette returns the tile colors and updates them when the theme changes. */
export function usePalette(): Palette {
  const [palette, setPalette] = useState(resolvePalette);
  useEffect(() => {
    const update = () => setPalette(resolvePalette());
    const system = matchMedia("(prefers-color-scheme: dark)");
    const root = new MutationObserver(update);
    system.addEventListener("change", update);
    root.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    return () => {
      system.removeEventListener("change", update);
      root.disconnect();
    };
  }, []);
  return palette;
}
