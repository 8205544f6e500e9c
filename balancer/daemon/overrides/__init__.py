"""What overrides the pools of the file: deployments, and the weights, drains and added backends of operators. No I/O."""
