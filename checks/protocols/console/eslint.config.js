// ESLint's rules for the console and its tests. The paths are relative to the repository's root.

import js from "@eslint/js";
import globals from "globals";

const MARKUP_SINKS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "no-var": "error", "no-eval": "error", "no-implied-eval": "error" } },
  {
    files: ["crates/console/web/**/*.js"],
    languageOptions: { globals: globals.browser },
    rules: {
      "no-console": "error",
      "no-restricted-syntax": [
        "error",
        {
          selector: `MemberExpression[property.name=/^(${MARKUP_SINKS.join("|")})$/]`,
          message: "Build the DOM with core/dom.js, so that data never becomes markup.",
        },
        { selector: "Property[key.name='style']", message: "The content security policy forbids style attributes." },
      ],
    },
  },
  {
    files: ["checks/protocols/console/**/*.js"],
    // Tests pass functions to the browser, and Playwright requires a pattern even for no fixtures.
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
    rules: { "no-empty-pattern": ["error", { allowObjectPatternsAsParameters: true }] },
  },
];
