import "./styles/theme.css";
import "./styles/controls.css";
import "./styles/layout.css";
import { mount } from "svelte";
import { revealBidiControls } from "./lib/bidi";
import { returnFromSignOn } from "./lib/signOn";
import App from "./shell/App.svelte";

returnFromSignOn();
revealBidiControls();
mount(App, { target: document.body });
