import "./styles/theme.css";
import "./styles/base.css";
import "./styles/controls.css";
import "./styles/content.css";
import "./styles/shell.css";

import { render } from "preact";
import { shareLoginBetweenTabs } from "./api/session";
import { followLinks } from "./kit/router";
import { App } from "./shell/app";

followLinks();
shareLoginBetweenTabs();
render(<App />, document.getElementById("app") ?? document.body);
