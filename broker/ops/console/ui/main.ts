import "./styles/theme.css";
import "./styles/controls.css";
import "./styles/layout.css";
import { mount } from "svelte";
import App from "./shell/App.svelte";

mount(App, { target: document.body });
