"""Optional interfaces, through which a ready-made state machine gets more from its node than `StateMachine` offers."""
