// Command workload is what the pods of a kubeadm bed run. Nodes and the outside
// host have it too.
//
//	workload serve [PORT]  respond to HTTP and UDP with "NAME CLIENT-IP" (default 8080)
//	workload probe URL...  request http:// and udp:// URLs, and print the results as JSON
//	workload repeat URL... probe five times a second
//	workload load IP:PORT INTERVAL
//	                       open a connection in each interval, and print each result as JSON
//	workload webhook       an admission webhook on port 8443 that labels objects
//	workload podnet        the daemon of the pod network ptp
//	workload porter        like agnhost: respond on port 8080 with $SERVE_PORT_8080
//	workload grpc-health-checking
//	                       like agnhost: serve gRPC's health service on port 5000
//	workload pause         do nothing
package main

import (
	"errors"
	"fmt"
	"math"
	"os"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "workload:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 0 {
		return errors.New("specify serve, probe, repeat, load, webhook, podnet, porter, grpc-health-checking or pause")
	}

	switch args[0] {
	case "serve":
		if len(args) > 1 {
			return serve(":" + args[1])
		}
		return serve(":8080")
	case "probe":
		return probe(args[1:])
	case "repeat":
		return repeat(args[1:])
	case "load":
		return load(args[1:])
	case "webhook":
		return webhook()
	case "podnet":
		return podNetwork()
	case "porter":
		return porter()
	case "grpc-health-checking":
		return grpcHealth()
	case "pause":
		time.Sleep(math.MaxInt64)
		return nil
	}
	return fmt.Errorf("unknown command %q", args[0])
}
