// The charts and the log view, until their folders exist.
export const HistoryCharts = (_: { kind: string; targets: string[]; tenant?: string }) => null;
export const LogView = (_: { targets: string[]; tenant: string }) => null;
