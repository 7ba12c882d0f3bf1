// Elements and numbers. Strings become text nodes here, and nothing in the console parses markup.

export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...present(children));
  return made;
}

/** Drops what a condition has left out. */
export const present = (children) => children.flat().filter((child) => child || child === 0);
export const span = (className, ...children) => element("span", className, ...children);
export const muted = (text) => element("p", "muted", text);

export function title(heading, scope, ...more) {
  return element("div", "title", element("h2", "", heading), span("muted", scope), ...more);
}

export function withData(made, data) {
  Object.assign(made.dataset, data);
  return made;
}

/** A name that a user has chosen. Its writing direction does not affect its neighbours. */
export const name = (text) => (text ? element("bdi", "", text) : span("muted", '""'));

/** A heading that ends in `#` belongs to a column of numbers. `keys` identify the rows across refreshes. */
export function table(headings, rows, keys) {
  const labels = headings.map((heading) => heading.replace("#", ""));
  const cell = (tag, content, column) => element(tag, headings[column].endsWith("#") ? "number" : "", content);
  const head = element("tr", "", labels.map((label, column) => cell("th", label, column)));
  const cells = (row) => row.map((content, column) => withData(cell("td", content, column), { label: labels[column] }));
  const body = rows.map((row, index) => withData(element("tr", "", cells(row)), { key: keys[index] }));
  return element("div", "scroll", element("table", "", element("thead", "", head), element("tbody", "", body)));
}

export function figures(pairs) {
  const pair = ([key, value]) => withData(element("div", "", element("dt", "", key), element("dd", "", value)), { key });
  return element("dl", "", Object.entries(pairs).filter(([, value]) => value).map(pair));
}

export function bar(part) {
  const filled = span("");
  filled.style.width = `${100 * part}%`;
  return span("bar", filled);
}

function scaled(value, base, units) {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= base;
  return Number(value.toPrecision(3)) + units[unit];
}

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
export const exact = (count) => count.toLocaleString("en");
export const count = (value) => scaled(value, 1000, ["", "k", "M", "G"]);
export const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const nanos = (value) => scaled(value, 1000, [" ns", " µs", " ms", " s"]);
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
/** Swedish dates follow ISO 8601. */
export const date = (ms) => new Date(ms).toLocaleDateString("sv");
export const time = (ms) => new Date(ms).toLocaleTimeString("en-GB");

export function duration(ms) {
  const units = [[86400, "d"], [3600, "h"], [60, "min"]];
  const [seconds, unit] = units.find(([length]) => ms >= 2000 * length) ?? [1, "s"];
  return `${Math.max(0, Math.round(ms / 1000 / seconds))} ${unit}`;
}
