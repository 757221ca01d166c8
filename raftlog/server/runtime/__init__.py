"""What the process of a server needs: its build, log, terminal, certificates, and limits on connections and errors."""
