// Starts the page.
import "./styles/base.css";
import "./theme";
import { render } from "preact";
import { control } from "./api/client";
import { useQuery } from "./api/query";
import { Loaded } from "./components/states";

function App() {
  const caller = useQuery((signal) => control.getCaller({}, { signal }), []);
  return (
    <main>
      <Loaded query={caller}>{({ clusterName }) => <h1>{clusterName}</h1>}</Loaded>
    </main>
  );
}

render(<App />, document.body);
