"""Generated scripts with cached functions are edited between runs, and must give what the plain program gives."""
