import { isPaused, keepLive, setPaused } from "./live.js";
import { startMap } from "./map.js";

/** Set if updates are paused only because a flow's details are open. */
let pausedByDetails = false;

/** @param {Element} flow @param {boolean} open */
function showDetails(flow, open) {
  flow.querySelector(".expand")?.setAttribute("aria-expanded", String(open));
  flow.querySelector(".details")?.toggleAttribute("hidden", !open);
}

/** Pauses while details are open, or their row would scroll away. @param {Element} flow */
function toggleDetails(flow) {
  showDetails(flow, flow.querySelector(".details[hidden]") !== null);
  const anyOpen = document.querySelector(".details:not([hidden])") !== null;
  if (anyOpen ? !isPaused() : pausedByDetails) {
    pausedByDetails = anyOpen;
    setPaused(anyOpen);
  }
}

document.addEventListener("click", ({ target }) => {
  if (!(target instanceof Element)) {
    return;
  }
  const flow = target.closest(".flow");
  if (target.closest("#pause")) {
    pausedByDetails = false;
    setPaused(!isPaused());
  } else if (flow && !target.closest("a, .details")) {
    toggleDetails(flow);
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
