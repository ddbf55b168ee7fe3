// Defines the look of each verdict class (such as `rejected`), and has helpers that create HTML and SVG elements. Each
// class has its own colour, shape and letter. Any one of the three is enough to recognize the class.

const SVG = "http://www.w3.org/2000/svg";

// Shapes of 18 by 18 units.
const octagon = "6,1 12,1 17,6 17,12 12,17 6,17 1,12 1,6";
const diamond = "9,0 18,9 9,18 0,9";
const triangle = "9,0 18,17 0,17";
const square = "1,1 17,1 17,17 1,17";
const hexagon = "4,1 14,1 18,9 14,17 4,17 0,9";
const pentagon = "9,0 17,6 17,17 1,17 1,6";

/** All classes, the most urgent first. `dash` is the line pattern of a class in the graph (`stroke-dasharray`). */
export const CLASSES = {
  "rejected": { letter: "R", shape: octagon, dash: "8 4", description: "failed" },
  "undetermined": { letter: "?", shape: diamond, dash: "2 4", description: "several verdicts are possible" },
  "unmeshed": { letter: "U", shape: triangle, dash: "12 3 2 3", description: "succeeded without a route of the mesh" },
  "headless-fallback": { letter: "H", shape: pentagon, dash: "", description: "routed to exactly the called pod, with any Host" },
  "opaque-tcp": { letter: "T", shape: square, dash: "", description: "forwarded as a TCP stream" },
  "mesh-routed": { letter: "M", shape: hexagon, dash: "", description: "routed by a host or Service" },
};

/** Creates an SVG element. */
export function svg(name, attributes = {}, ...children) {
  const element = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}

/** Creates an HTML element. Attributes such as `onclick` add a listener. Attributes and children without a value are
    skipped. */
export function html(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (value !== undefined) element.setAttribute(key, value);
  }
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

/** Creates the mark of a verdict class: its shape with its letter. The element is empty, because `page.css` draws
    both. */
export function mark(name) {
  return html("span", { class: `mark ${name}`, "aria-hidden": "true" });
}

/** Creates the mark of a verdict class, followed by its name. */
export function badge(name) {
  return html("span", { class: `class ${name}` }, mark(name), html("span", { class: "word" }, name.toUpperCase()));
}
