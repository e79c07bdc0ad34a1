// Style sheets are imported for their effect alone, and the bundler collects them.
declare module "*.css";
