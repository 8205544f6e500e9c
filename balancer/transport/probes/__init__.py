"""Health checks: `probe` makes one, and `farewell` closes its connection without a reset.

`question` has what a check asks and expects. `http2_check` asks over HTTP/2, and `grpc_answer` judges gRPC's answer.
"""
