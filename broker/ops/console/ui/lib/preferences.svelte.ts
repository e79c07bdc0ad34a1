import { restore } from "./storage";

interface Preferences {
  theme: "system" | "light" | "dark";
  utc: boolean;
}

export const preferences = $state<Preferences>({
  theme: "system",
  utc: false,
  ...restore<Preferences>("localStorage", "preferences"),
});
