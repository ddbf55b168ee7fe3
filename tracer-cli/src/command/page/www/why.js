// The view `why`. It asks the server for the answer of `mesh-tracer why`, and asks again while the answer can change.

import { drawHead, drawLimits, drawTable } from "./answer.js";
import { html } from "./classes.js";
import { drawExplanation } from "./explanation.js";
import { drawTimeline } from "./timeline.js";

/** @import { AnswerActions, PageAnswer, ProblemWords } from "./types.js" */

/** The seconds before the page repeats a question to which a daemon or the server has not answered. */
const RETRY_PAUSE = 30;

export class WhyView {
  /** @param {HTMLElement} view @param {AnswerActions["openFlow"]} openFlow */
  constructor(view, openFlow) {
    this.view = view;
    /** @type {AnswerActions} */
    this.actions = { openFlow, choose: (index) => this.choose(index) };
    /** The query of the latest question. @type {?string} */
    this.query = null;
    /** @type {?PageAnswer} */
    this.shown = null;
    /** The index of the problem whose explanation is shown. */
    this.chosen = 0;
    /** The problem that the user chose. Its number may differ in the next answer. @type {?string} */
    this.chosenKey = null;
    this.request = new AbortController();
    this.timer = 0;
    /** Whether the answer is to be replaced as soon as the view is visible. */
    this.isDue = false;
    this.error = html("p", { class: "error", role: "alert", hidden: "" });
    document.addEventListener("visibilitychange", () => this.refresh());
  }

  /** Shows the answer to a question. With `isRepeated`, asks even if it is the latest question.
      @param {{ subject: string, namespace: string, all: string }} question */
  show({ subject, namespace, all }, isRepeated = false) {
    const query = String(new URLSearchParams({ subject, namespace, all: String(all !== "") }));
    if (query !== this.query) {
      [this.query, this.shown, this.chosenKey] = [query, null, null];
      this.error.hidden = true;
      this.view.replaceChildren(this.error, html("p", { class: "empty waiting" }, "Reading the records ..."));
      this.isDue = true;
    }
    this.isDue ||= isRepeated;
    this.refresh();
  }

  /** Asks if an answer is due. A hidden view asks nothing, so a forgotten tab puts no load on the cluster. */
  async refresh() {
    if (!this.isDue || this.view.hidden || document.visibilityState !== "visible") return;
    this.isDue = false;
    clearTimeout(this.timer);
    this.request.abort();
    const { signal } = this.request = new AbortController();
    this.view.setAttribute("aria-busy", "true");
    const result = await fetchAnswer(`why?${this.query}`, signal);
    if (signal.aborted) return;
    this.view.setAttribute("aria-busy", "false");
    this.error.hidden = "answer" in result;
    if ("answer" in result) {
      this.draw(result);
    } else {
      this.error.textContent = this.shown === null ? result.error : `The answer below is out of date: ${result.error}`;
      this.view.querySelector(".waiting")?.remove();
    }
    if (result.refresh_seconds === null) return;
    this.timer = setTimeout(() => {
      this.isDue = true;
      this.refresh();
    }, result.refresh_seconds * 1000);
  }

  /** Replaces the shown answer, and keeps the reader's place in it.
      @param {PageAnswer} page */
  draw(page) {
    const places = [".rows", ".limits", ".explanation"].map((name) => ({ name, top: this.view.querySelector(name)?.scrollTop ?? 0 }));
    const opened = [...this.view.querySelectorAll("details[open]")].map((details) => details.className);
    const hasFocus = this.view.querySelector(".problems :focus") !== null;
    this.shown = page;
    const { problems } = page.words;
    const overview = html("div", { class: "overview" }, html("div", { class: "timeline" }), drawTable(page, this.actions), drawLimits(page));
    const explanation = problems.length === 0 ? null : html("article", { class: "explanation", tabindex: "0" });
    this.view.replaceChildren(this.error, drawHead(page), html("div", { class: "answer" }, overview, explanation));
    const keys = problems.map(keyOf);
    // Two problems may have the same key, so an unchanged number comes first.
    if (keys.length > 0) this.explain(keys[this.chosen] === this.chosenKey ? this.chosen : Math.max(0, keys.indexOf(this.chosenKey ?? "")));
    for (const details of this.view.querySelectorAll("details")) details.open ||= opened.includes(details.className);
    for (const { name, top } of places) if (top > 0) this.view.querySelector(name)?.scrollTo({ top });
    if (hasFocus) overview.querySelector("[aria-current=true] button")?.focus({ preventScroll: true });
  }

  /** Shows the explanation of the problem with this index, if there is one.
      @param {number} index */
  choose(index) {
    const problem = this.shown?.words.problems[index];
    if (problem === undefined) return;
    this.chosenKey = keyOf(problem);
    this.explain(index);
    this.view.querySelector(".explanation")?.scrollTo({ top: 0 });
    this.view.querySelector(".problems [aria-current=true]")?.scrollIntoView({ block: "nearest" });
  }

  /** @param {number} index */
  explain(index) {
    if (this.shown === null) return;
    this.chosen = index;
    this.view.querySelectorAll(".problems tbody tr").forEach((row, other) => row.setAttribute("aria-current", String(other === index)));
    this.view.querySelector(".timeline")?.replaceChildren(...drawTimeline(this.shown, this.shown.words.problems[index].cause));
    this.view.querySelector(".explanation")?.replaceChildren(...drawExplanation(this.shown, index, this.actions));
  }
}

/** @param {ProblemWords} problem */
function keyOf({ kind, verdict, row }) {
  return JSON.stringify([kind, verdict, row.from, row.to]);
}

/** Returns the answer, or else an error. A question that the server has refused is not repeated.
    @param {string} url @param {AbortSignal} signal
    @returns {Promise<PageAnswer | { error: string, refresh_seconds: ?number }>} */
async function fetchAnswer(url, signal) {
  const start = performance.now();
  try {
    const response = await fetch(url, { signal });
    const body = await response.json();
    const seconds = (performance.now() - start) / 1000;
    return response.ok ? body : { error: body.error, refresh_seconds: response.status === 400 ? null : Math.max(RETRY_PAUSE, 10 * seconds) };
  } catch {
    return { error: "the server has not answered; is `mesh-tracer page` still running?", refresh_seconds: RETRY_PAUSE };
  }
}
