// Follows the system's color scheme, unless the user has chosen the other one.
// It runs before the first paint.

const root = document.documentElement;
const saved = localStorage.getItem("theme");
if (saved) {
  root.dataset.theme = saved;
}

document.getElementById("theme")?.addEventListener("click", () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (root.dataset.theme ?? system) === "dark" ? "light" : "dark";
  if (next === system) {
    delete root.dataset.theme;
    localStorage.removeItem("theme");
  } else {
    root.dataset.theme = next;
    localStorage.setItem("theme", next);
  }
});
