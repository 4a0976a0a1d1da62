module quorate-bench-zookeeper-load

go 1.27.0
