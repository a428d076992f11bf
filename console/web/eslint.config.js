import js from "@eslint/js";
import typescript from "typescript-eslint";

const markup = "Names come from users, so they must never be parsed as markup.";

export default [
  { ignores: ["**/schema.d.ts"] },
  js.configs.recommended,
  ...typescript.configs.recommendedTypeChecked,
  {
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      eqeqeq: ["error", "smart"],
      "@typescript-eslint/no-non-null-assertion": "error",
      "no-restricted-syntax": [
        "error",
        { selector: "JSXAttribute[name.name=/^(dangerouslySetInnerHTML|innerHTML|srcdoc)$/i]", message: markup },
        { selector: "AssignmentExpression[left.property.name=/^(inner|outer)HTML$/]", message: markup },
        { selector: "MemberExpression[property.name='insertAdjacentHTML']", message: markup },
      ],
    },
  },
];
