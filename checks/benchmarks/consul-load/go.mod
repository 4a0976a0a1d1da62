module quorate-bench-consul-load

go 1.26.0
