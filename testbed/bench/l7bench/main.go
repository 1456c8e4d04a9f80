// L7bench compares proxies on loopback. It measures requests per second,
// latency and CPU time per request, for HTTP/1.1 with small and 64 KiB
// responses and for unary gRPC, and then memory use with many idle connections.
// Each proxy has one worker and persistent connections to the same backends.
// Rounds are interleaved, so that background load affects all proxies equally.
//
//	go build -o /tmp/clustermesh ./cmd/clustermesh
//	go run ./testbed/bench/l7bench -clustermesh /tmp/clustermesh -rounds 5 -time 3s
//
// The -proxy flag adds an HTTP/1.1 proxy. It must listen on 127.0.0.1:18085 and
// balance over 127.0.0.11:18080 and 127.0.0.12:18080, which return 13 bytes for
// /small and 64 KiB for /large. Proxies run on the first CPU, those in Go with
// GOMAXPROCS=1. The client and backends run on the second.
//
// With -routes N it compares them as HTTPS gateways instead, with 1 and with N
// host routes, for HTTP/1.1 and HTTP/2 clients and HTTP/1.1 backends.
//
// With -inspect it compares TLS inspection with haproxy terminating and
// re-encrypting.
//
// With -nodes it measures the proxy of a test-bed's nodes instead, with the datapath and
// policies, and also with sparse requests, new connections and DNS queries. That needs root.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

func main() {
	var o options
	flag.IntVar(&o.rounds, "rounds", 5, "interleaved rounds; 0: look at memory only")
	flag.DurationVar(&o.length, "time", 2*time.Second, "of one measurement")
	flag.IntVar(&o.conns, "connections", 64, "of the HTTP/1.1 client, each with one request at a time")
	flag.IntVar(&o.idle, "idle", 10000, "connections that wait while memory is looked at; 0: don't look")
	flag.IntVar(&o.routes, "routes", 0, "compare HTTPS gateways with 1 and with `N` routes")
	flag.StringVar(&o.program, "clustermesh", "", "the `PROGRAM` whose proxy is measured as \"ours\"")
	flag.StringVar(&o.command, "proxy", "", "`COMMAND` of one more proxy, which listens on 127.0.0.1:18085")
	flag.StringVar(&o.only, "only", "", "run only the workloads whose title contains `TEXT`, such as \"64 KiB\"")
	inspect := flag.Bool("inspect", false, "compare TLS inspection with haproxy")
	nodes := flag.Bool("nodes", false, "measure the proxy on the nodes of a test-bed")
	role := flag.String("role", "", "of a child process: backend, tls-origin, net-http, inspecting-proxy, http1-client, http2-client, grpc-client, idle-client, pod-server or a load of -nodes")
	target := flag.String("target", "", "address of the client's proxy, or directory of a server's configuration")
	path := flag.String("path", "/small", "that the client asks for")
	pid := flag.Int("pid", 0, "of the client's proxy")
	flag.Parse()
	var err error
	switch *role {
	case "backend":
		err = serveBackends()
	case "tls-origin":
		err = serveTLSOrigin(*target)
	case "inspecting-proxy":
		err = runInspectingProxy(*target)
	case "net-http":
		err = netHTTP()
	case "http1-client":
		err = keptAlive(sites(o.routes).http1, *target, *path, o.conns, *pid, o.length)
	case "http2-client":
		err = keptAlive(sites(o.routes).http2, *target, *path, grpcConns, *pid, o.length)
	case "grpc-client":
		err = grpcClient(*target, *path, o.length)
	case "idle-client":
		err = idleClient(*target, o.idle)
	case "pod-server":
		err = servePod()
	case busyLoad, sparseLoad, connectLoad, queryLoad:
		err = runPodLoad(*role, *target, *pid, o.length)
	case "":
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
		defer stop()
		runtime.LockOSThread() // for killWithParent
		switch {
		case *nodes:
			err = benchNodes(ctx, o)
		case *inspect:
			err = benchInspection(ctx, o)
		case o.routes > 0:
			err = benchGateway(ctx, o)
		default:
			err = bench(ctx, o)
		}
	default:
		err = fmt.Errorf("-role %s is unknown; see -help", *role)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
