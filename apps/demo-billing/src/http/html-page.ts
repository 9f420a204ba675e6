// The HTML layout of the two pages that a customer sees: the mock checkout, and the result page after it.

/** `title` and `text` are escaped, and `html` is not. */
export function htmlPage(title: string, text: string, html = ''): string {
  return `<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>${escaped(title)}</title>
<style>body { font: 1.1rem system-ui; max-width: 32rem; margin: 4rem auto; padding: 0 1rem } div { margin: 1rem 0 } button { font: inherit; padding: .5rem 1rem }</style>
<h1>${escaped(title)}</h1><p>${escaped(text)}</p>${html}</html>`;
}

export function link(url: string, text: string): string {
  return `<a href="${escaped(url)}">${escaped(text)}</a>`;
}

export function escaped(text: string): string {
  return text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
}
