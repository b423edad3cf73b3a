// Starts the page.
import "./styles/base.css";
import "./styles/components.css";
import "./styles/feeds.css";
import "./styles/frame.css";
import "./api/session";
import "./theme";
import { render } from "preact";
import { Frame } from "./frame/frame";

render(<Frame />, document.body);
