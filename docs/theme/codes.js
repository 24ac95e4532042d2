// mdBook's search splits a message code into words, so a query that is a code also gets a direct link.
{
    const searchbar = document.getElementById("mdbook-searchbar");
    const link = document.createElement("a");
    link.className = "message-code";
    searchbar.form.append(link);

    const englishRoot = path_to_root + (document.documentElement.lang === "fr" ? "../" : "");
    searchbar.addEventListener("input", () => {
        const query = searchbar.value.trim().toLowerCase();
        link.textContent = /^[ewi](-[a-z0-9]+)+$/.test(query) ? `Message ${query.toUpperCase()}` : "";
        link.href = `${englishRoot}reference/messages.html#${query}`;
    });
}
