"""Generated scripts send mails and payments. A ledger outside the queue shows what was sent twice, or not at all."""
