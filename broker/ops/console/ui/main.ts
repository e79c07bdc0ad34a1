import "./styles/theme.css";
import "./styles/controls.css";
import "./styles/layout.css";
import { mount } from "svelte";
import { returnFromSignOn } from "./lib/signOn";
import App from "./shell/App.svelte";

returnFromSignOn();
mount(App, { target: document.body });
