// mdBook has no translations of its own controls.
if (document.documentElement.lang === "fr") {
    const labels = {
        "#mdbook-sidebar-toggle": "Table des matières",
        "#mdbook-theme-toggle": "Changer de thème",
        "#mdbook-search-toggle": "Rechercher",
        "a.previous": "Page précédente",
        "a.next": "Page suivante",
        ".clip-button": "Copier",
    };
    for (const [selector, label] of Object.entries(labels)) {
        for (const control of document.querySelectorAll(selector)) {
            control.title = label;
            control.setAttribute("aria-label", label);
        }
    }
    document.getElementById("mdbook-searchbar").placeholder = "Rechercher dans les guides…";

    const results = document.getElementById("mdbook-searchresults");
    const header = document.getElementById("mdbook-searchresults-header");
    new MutationObserver(() => {
        if (header.textContent.includes("search result")) {
            header.textContent = `Résultats : ${results.childElementCount}`;
        }
    }).observe(header, { childList: true });
}
