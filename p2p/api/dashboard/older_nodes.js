// Recognizes the messages of a leader before release 0.6.0, which sends no codes. See coordination/findings/older_nodes.py.

/** The code of the reason why a job is pending, as far as the dashboard needs it. */
export function pendingCode(why) {
  if (why.startsWith("fits on no")) return "fits_nowhere";
  return why.startsWith("fits now") ? "fits_now" : "waits";
}
