// The chapters' links name files of the repository. This adapts them to the book in target/book.
for (const link of document.querySelectorAll('main a[href^="../"]')) {
  const href = link.getAttribute("href");
  const item = href.match(/^\.\.\/src\/.*#(.+)/);
  link.href = item
    ? // An item leads to the documentation that `cargo doc` puts beside the book.
      `../doc/openconsensus/index.html?search=${encodeURIComponent(item[1])}&go_to_first=true`
    : // mdbook also renames the Markdown files that it does not render.
      href.replace(/\.html(#|$)/, ".md$1");
}
