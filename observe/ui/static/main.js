import { isPaused, keepLive, setPaused, showPause } from "./live.js";
import { startMap } from "./map.js";

/** @param {Element} flow @param {boolean} open */
function showDetails(flow, open) {
  flow.querySelector(".expand")?.setAttribute("aria-expanded", String(open));
  flow.querySelector(".details")?.toggleAttribute("hidden", !open);
}

/** Pauses the flows while a row is open or has the keyboard focus, or it would scroll away. */
function holdRows() {
  const inUse = document.querySelector(".details:not([hidden]), .flow :focus-visible") !== null;
  document.getElementById("flow-rows")?.toggleAttribute("data-keep", inUse);
  showPause();
}

for (const name of ["focusin", "focusout", "refreshed"]) {
  document.addEventListener(name, holdRows);
}

document.addEventListener("click", ({ target }) => {
  if (!(target instanceof Element)) {
    return;
  }
  const flow = target.closest(".flow");
  if (target.closest("#pause")) {
    setPaused(!isPaused());
  } else if (flow && !target.closest("a, .details")) {
    showDetails(flow, flow.querySelector(".details[hidden]") !== null);
    holdRows();
  }
});

for (const form of document.forms) {
  form.querySelector("[type=checkbox]")?.addEventListener("change", () => form.requestSubmit());
  // Keeps unused fields out of the URL.
  form.addEventListener("formdata", ({ formData }) => {
    for (const name of new Set(formData.keys())) {
      if (formData.getAll(name).every((value) => value === "")) {
        formData.delete(name);
      }
    }
  });
}

// After Back, the browser restores edited fields, which would contradict the URL.
window.addEventListener("pageshow", () => {
  for (const form of document.forms) {
    form.reset();
  }
});

const mapPage = document.querySelector(".map-page");
if (mapPage instanceof HTMLElement) {
  startMap(mapPage);
}
void keepLive();
