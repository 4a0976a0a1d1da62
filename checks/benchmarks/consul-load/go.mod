module quorate-bench-consul-load

go 1.27.0
