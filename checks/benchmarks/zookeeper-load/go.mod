module quorate-bench-zookeeper-load

go 1.26.0
