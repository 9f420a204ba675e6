// Draws the bar chart of the documentation, for `page.mjs`. Labels stand above the bars, so that it fits a phone without scaling.

/** @typedef {{ title: string, bars: [label: string, rate: import('../setup/rounds.mjs').Figure][] }[]} Groups A label in `**` marks a bar of this library. */

const WIDTH = 360;
const MARGIN = 16;
/** The longest bar leaves room for its figure. */
const LONGEST_BAR = WIDTH - 2 * MARGIN - 40;
const BAR_HEIGHT = 12;
const ROW_HEIGHT = 36;

/** The chart has its own background, so it stays legible when the page's theme differs from the system's. */
const STYLE = `
  text { font: 13px system-ui, sans-serif; fill: #1f2328 }
  .title { font-size: 15px }
  .title, .group, .ours text { font-weight: 600 }
  .card { fill: #fff; stroke: #d0d7de }
  .bar { fill: #8c959f }
  .ours .bar { fill: #218bff }
  path { stroke: #1f2328; fill: none }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 }
    .card { fill: #161b22; stroke: #3d444d }
    .bar { fill: #6e7681 }
    .ours .bar { fill: #1f6feb }
    path { stroke: #e6edf3 }
  }`;

/** @param {string} title @param {string} footnote @param {Groups} groups @returns {string} */
export function chartOf(title, footnote, groups) {
  const shapes = [textAt(MARGIN, 28, title, 'title')];
  let y = 28;
  for (const group of groups) {
    const highest = Math.max(...group.bars.map(([, { high }]) => high));
    const xOf = (value) => MARGIN + Math.round((value / highest) * LONGEST_BAR);
    shapes.push(textAt(MARGIN, (y += 32), group.title, 'group'));
    y -= 12;
    for (const [label, figure] of group.bars) shapes.push(barOf(label, figure, (y += ROW_HEIGHT), xOf));
    y += BAR_HEIGHT + 6;
  }
  shapes.push(textAt(MARGIN, (y += 28), footnote));
  const height = y + MARGIN;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" height="${height}" viewBox="0 0 ${WIDTH} ${height}">`,
    `<style>${STYLE}</style>`,
    `<rect class="card" x="0.5" y="0.5" width="${WIDTH - 1}" height="${height - 1}" rx="8"/>`,
    ...shapes,
    '</svg>\n',
  ].join('\n');
}

/** @param {string} label @param {import('../setup/rounds.mjs').Figure} figure @param {number} y of the label @param {(value: number) => number} xOf @returns {string} */
function barOf(label, { figure, low, high }, y, xOf) {
  const top = y + 5;
  const whisker = `M${xOf(low)} ${top + 2}v8m0 -4H${xOf(high)}m0 -4v8`;
  return [
    label.startsWith('**') ? '<g class="ours">' : '<g>',
    textAt(MARGIN, y, label.replace(/[*`]/g, '')),
    `<rect class="bar" x="${MARGIN}" y="${top}" width="${xOf(figure) - MARGIN}" height="${BAR_HEIGHT}" rx="2"/>`,
    high > low ? `<path d="${whisker}"/>` : '',
    textAt(xOf(high) + 6, top + BAR_HEIGHT - 1, Math.round(figure).toLocaleString('en')),
    '</g>',
  ].join('');
}

/** @param {number} x @param {number} y @param {string} text @param {string} [kind] @returns {string} */
function textAt(x, y, text, kind) {
  return `<text${kind ? ` class="${kind}"` : ''} x="${x}" y="${y}">${text}</text>`;
}
