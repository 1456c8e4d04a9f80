// Requests the current page again at an interval, and patches its live regions.

import { morphKeepingFocus } from "./morph.js";

const timeout = 5000;

let paused = false;
let pressed = false;
/** Counts requests, so that a late response cannot replace a newer one. */
let latest = 0;
/** Counts the running navigations. A periodic refresh waits, because it would replace them. */
let navigations = 0;

/**
 * While paused, only the connection's state is updated.
 * @param {boolean} value
 */
export function setPaused(value) {
  paused = value;
  document.body.classList.toggle("paused", paused);
  showPause();
  const button = document.getElementById("pause");
  if (button) {
    button.textContent = paused ? "Resume" : "Pause";
  }
}

export const isPaused = () => paused;

/** Says what is not being updated. The button or the row may have been scrolled out of view. */
export function showPause() {
  const held = document.querySelector("#flow-rows[data-keep]");
  const text = paused ? "This page is paused." : held ? "The flows are paused while a row is open or focused." : "";
  const sign = document.getElementById("paused");
  if (sign && sign.textContent !== text) {
    sign.textContent = text;
  }
}

/** @param {boolean} offline */
function setOffline(offline) {
  document.body.classList.toggle("offline", offline);
  document.getElementById("offline")?.toggleAttribute("hidden", !offline);
}

/** Applies the page of a URL that the user has changed, even while paused. */
export async function navigate() {
  navigations++;
  try {
    await refresh(true);
  } finally {
    navigations--;
  }
}

/**
 * Fetches and applies the page.
 * @param {boolean} navigated
 */
async function refresh(navigated) {
  const request = ++latest;
  let response;
  let html;
  try {
    response = await fetch(location.href, { headers: { "X-Refresh": "1" }, signal: AbortSignal.timeout(timeout) });
    html = await response.text();
  } catch {
    setOffline(true);
    return;
  }
  if (request !== latest) {
    return;
  }
  setOffline(!response.ok);
  if (response.redirected) {
    location.replace(response.url);
    return;
  }
  const next = new DOMParser().parseFromString(html, "text/html");
  // A row must not move between the press and the release of a click.
  const hold = !navigated && (paused || pressed);
  for (const region of document.querySelectorAll("[data-live]")) {
    const update = next.getElementById(region.id);
    if (update && !(hold && region.id === "content")) {
      morphKeepingFocus(region, update);
    }
  }
  document.dispatchEvent(new Event("refreshed"));
}

/** Refreshes forever, with one request at a time and none from a hidden tab. */
export async function keepLive() {
  const every = Number(document.body.dataset.every);
  document.addEventListener("pointerdown", (event) => {
    // A menu or a select may swallow the release.
    pressed = event.button === 0 && event.target instanceof Element && event.target.closest("#content") !== null;
  });
  for (const name of ["pointerup", "pointercancel", "blur"]) {
    window.addEventListener(name, () => {
      pressed = false;
    });
  }
  while (every > 0) {
    await new Promise((resolve) => setTimeout(resolve, every));
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
    if (navigations === 0) {
      await refresh(false);
    }
  }
}
