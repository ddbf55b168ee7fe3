// The scrolling list of flows. It can have any length, because only the visible rows and a few around them have DOM
// elements. The newest flow is at the top.

import { badge } from "./classes.js";

const ROW_HEIGHT = 28;
/** The number of additional rows above and below the visible ones. */
const MARGIN_ROWS = 3;

export class FlowList {
  /** Calls `onOpen(flow)` when the user clicks on a row. */
  constructor(list, rows, onOpen) {
    this.list = list;
    this.rows = rows;
    this.flows = [];
    this.pool = [];
    this.selected = null;
    // A copy of `list.scrollTop`. Reading that property can force the browser to compute the layout, which is slow.
    this.scrollTop = 0;
    list.addEventListener("scroll", () => {
      this.scrollTop = list.scrollTop;
      this.scheduleDraw();
    }, { passive: true });
    new ResizeObserver(() => this.scheduleDraw()).observe(list);
    rows.addEventListener("click", (event) => {
      const row = event.target.closest(".row");
      if (row?.flow) onOpen(row.flow);
    });
    // The tooltip has the full text, because a row may clip it.
    rows.addEventListener("mouseover", (event) => {
      const row = event.target.closest(".row");
      if (row?.flow) row.title = `${row.flow.source} → ${row.flow.target}\n${row.flow.class}, ${row.flow.why}`;
    });
  }

  /** Shows `flows`, which is sorted from old to new. `added` is the number of new flows at its end. If the user has
      scrolled down, the visible flows stay in place. */
  show(flows, added = 0) {
    this.flows = flows;
    if (this.length !== flows.length) {
      this.length = flows.length;
      this.rows.style.height = `${flows.length * ROW_HEIGHT}px`;
    }
    if (this.scrollTop > 0 && added > 0) this.list.scrollTop = this.scrollTop += added * ROW_HEIGHT;
    this.scheduleDraw();
  }

  /** Selects a flow and scrolls to it. */
  select(flow) {
    this.selected = flow;
    const position = this.positionOf(flow);
    if (position >= 0) {
      const top = position * ROW_HEIGHT;
      const { scrollTop, clientHeight } = this.list;
      if (top < scrollTop) this.list.scrollTop = top;
      else if (top + ROW_HEIGHT > scrollTop + clientHeight) this.list.scrollTop = top + ROW_HEIGHT - clientHeight;
    }
    this.scheduleDraw();
  }

  /** Returns a flow near the selected one. `rows` is the distance: 1 is the next row down, and -1 is the next row up.
      If no flow is selected, returns the first visible flow. */
  neighbour(rows) {
    const position = this.selected === null ? -1 : this.positionOf(this.selected);
    const next = position < 0 ? Math.floor(this.list.scrollTop / ROW_HEIGHT) : Math.min(Math.max(position + rows, 0), this.flows.length - 1);
    return this.flows[this.flows.length - 1 - next] ?? null;
  }

  /** Returns the position from the top, or -1 if the list does not have the flow. */
  positionOf(flow) {
    const index = this.flows.lastIndexOf(flow);
    return index < 0 ? -1 : this.flows.length - 1 - index;
  }

  /** Draws at most once per frame. */
  scheduleDraw() {
    this.frame ??= requestAnimationFrame(() => {
      this.frame = null;
      this.draw();
    });
  }

  draw() {
    const { scrollTop, clientHeight } = this.list;
    const first = Math.max(0, Math.floor(scrollTop / ROW_HEIGHT) - MARGIN_ROWS);
    const last = Math.min(this.flows.length, Math.ceil((scrollTop + clientHeight) / ROW_HEIGHT) + MARGIN_ROWS);
    while (this.pool.length < last - first) this.pool.push(this.rows.appendChild(createRow()));
    this.list.removeAttribute("aria-activedescendant");
    const count = this.pool.length;
    for (let position = first; position < first + count; position += 1) {
      // The DOM elements in `pool` are reused. A flow's element depends only on the flow's position in the whole list,
      // so a visible flow keeps the same element while the user scrolls.
      const row = this.pool[position % count];
      const flow = position < last ? this.flows[this.flows.length - 1 - position] : null;
      row.hidden = flow === null;
      if (flow === null) continue;
      fillRow(row, flow);
      if (row.position !== position) {
        row.position = position;
        row.style.transform = `translateY(${position * ROW_HEIGHT}px)`;
        row.setAttribute("aria-posinset", position + 1);
      }
      if (row.listLength !== this.flows.length) row.setAttribute("aria-setsize", row.listLength = this.flows.length);
      if (row.isSelected !== (flow === this.selected)) row.setAttribute("aria-selected", row.isSelected = flow === this.selected);
      if (flow === this.selected) this.list.setAttribute("aria-activedescendant", row.id);
    }
  }
}

let rowCount = 0;

function createRow() {
  const row = document.createElement("div");
  row.className = "row";
  row.id = `row-${rowCount += 1}`;
  row.setAttribute("role", "option");
  for (const name of ["time", "what", "from", "to", "why", "security"]) {
    row.appendChild(document.createElement("span")).className = name;
  }
  // The port has an element of its own, so that a narrow column clips only the name.
  row.querySelector(".to").append(document.createElement("span"), document.createElement("span"));
  row.querySelector(".what").append(badge("undetermined"));
  return row;
}

function fillRow(row, flow) {
  // A newer record of the same flow updates the `flow` object in place and changes its `time`. So compare the time as
  // well as the object.
  if (row.flow === flow && row.date === flow.time) return;
  row.flow = flow;
  row.date = flow.time;
  const [time, what, from, to, why, security] = row.children;
  time.textContent = flow.time.slice(11, 23);
  if (row.class !== flow.class) {
    row.class = flow.class;
    what.firstChild.className = `class ${flow.class}`;
    what.firstChild.firstChild.className = `mark ${flow.class}`;
    what.firstChild.lastChild.textContent = flow.class.toUpperCase();
  }
  from.textContent = flow.source;
  const nameEnd = flow.isLookup ? flow.target.length : flow.target.lastIndexOf(":");
  to.firstChild.textContent = flow.target.slice(0, nameEnd);
  to.lastChild.textContent = flow.target.slice(nameEnd);
  const details = flow.response === "" ? flow.why : `${flow.response} ${flow.why}`;
  why.textContent = flow.count > 1 ? `${details} x${flow.count}` : details;
  security.textContent = flow.security === "unknown" ? "" : flow.security;
}
