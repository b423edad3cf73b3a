// The charts, until their folder exists.
export const HistoryCharts = (_: { kind: string; targets: string[]; tenant?: string }) => null;
export { LogView } from "../logs";
