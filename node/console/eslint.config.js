import typescript from "typescript-eslint";

export default [
  { ignores: ["dist", "*.js"] },
  ...typescript.configs.recommendedTypeChecked,
  { languageOptions: { parserOptions: { projectService: true } } },
];
