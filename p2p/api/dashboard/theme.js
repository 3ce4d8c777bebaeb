// Sets the theme before the first paint. It is a classic script, so that the page never flashes in the wrong colours.
"use strict";
{
  const kept = (() => {
    try {
      return localStorage.getItem("p2p-theme");
    } catch {
      return null; // storage is disabled, so use the system's theme
    }
  })();
  if (kept === "light" || kept === "dark") document.documentElement.dataset.theme = kept;
}
