//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedServeCommand() *cobra.Command {
	var name, listen string
	cmd := &cobra.Command{
		Use:   "serve --name TEXT",
		Short: "Run a test HTTP server",
		Long: `Respond to HTTP requests with an X-Served-By header and a JSON body that identifies the
server and client. UDP datagrams to the same port are echoed. Shuts down gracefully on
SIGTERM. Does not need a test-bed.`,
		Example: `  clustermesh testbed serve --name east/shop-1
  clustermesh testbed pod run east/node1 shop-1 --labels app=shop --ready-port 8080 -- \
      clustermesh testbed serve --name east/shop-1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if name == "" {
				return cli.UsageError("specify the server's name with --name TEXT")
			}
			return testbed.Serve(cmd.Context(), name, listen, func(a net.Addr) {
				fmt.Fprintf(cmd.ErrOrStderr(), "%s serves on %s\n", name, a)
			})
		},
	}
	cmd.Flags().StringVar(&name, "name", "", "`TEXT` that identifies this server, such as east/shop-1")
	cmd.Flags().StringVar(&listen, "listen", ":8080", "`HOST:PORT` to listen on")
	return cmd
}

func newTestbedLoadCommand() *cobra.Command {
	o := testbed.LoadOptions{}
	cmd := &cobra.Command{
		Use:   "load --url URL",
		Short: "Generate HTTP load and count responses by cluster",
		Long: `Send HTTP requests at a fixed rate without waiting for earlier responses. Responses are
grouped by X-Served-By, up to the first "/". Does not need a test-bed.

Exit codes:
  0  all requests succeeded
  1  some requests failed`,
		Example: `  clustermesh testbed exec east/pod:client -- \
      clustermesh testbed load --url http://100.64.64.1/ --duration 10s
  clustermesh testbed load --url http://10.1.1.5:8080/ --rate 50 --requests 100 -o json
  clustermesh testbed load --url 'http://[fd00:10:1:1::5]:8080/'`,
		Args: cobra.NoArgs,
	}
	f := render.FormatTable
	cmd.Flags().VarP(&f, "output", "o", "output format")
	cmd.Flags().StringVar(&o.URL, "url", "", "target `URL`")
	cmd.Flags().Float64Var(&o.Rate, "rate", 500, "requests per second")
	cmd.Flags().DurationVar(&o.Duration, "duration", 5*time.Second, "how long to send requests")
	cmd.Flags().IntVar(&o.Requests, "requests", 0, "maximum number of requests (default: limited by --duration)")
	cmd.Flags().BoolVar(&o.NewConnections, "new-connections", true, "open a new connection for each request")
	cmd.Flags().StringVar(&o.Protocol, "protocol", testbed.ProtocolHTTP1, "`PROTOCOL`: http1, http2, or grpc (unary calls on persistent connections)")
	cmd.Flags().IntVar(&o.Connections, "connections", 1, "number of gRPC connections")
	cmd.Flags().DurationVar(&o.Timeout, "timeout", 5*time.Second, "request timeout")
	cmd.Flags().DurationVar(&o.AckTimeout, "ack-timeout", 0, "TCP acknowledgment timeout, to distinguish packet loss from a slow server (default: limited by --timeout)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.Requests > 0 && !cmd.Flags().Changed("duration") {
			o.Duration = 0
		}
		result, err := testbed.Load(cmd.Context(), o)
		if err != nil {
			return cli.UsageError("%w", err)
		}
		if f == render.FormatTable {
			printLoad(testbedPrinter(cmd), result)
		} else if err := render.Encode(cmd.OutOrStdout(), f, result, false); err != nil {
			return err
		}
		if result.Failed > 0 {
			return &cli.ExitError{Code: cli.ExitFailed}
		}
		return nil
	}
	return cmd
}

func printLoad(p *render.Printer, r *testbed.LoadResult) {
	p.Printf("%d requests in %.1fs, %d failed; p50 %.1f ms, p99 %.1f ms, longest %.1f ms\n",
		r.Requests, float64(r.ElapsedMS)/1000, r.Failed, r.Latency.P50, r.Latency.P99, r.Latency.Max)
	t := render.NewTable("ANSWERED BY", "REQUESTS")
	for _, by := range slices.Sorted(maps.Keys(r.By)) {
		t.Add(by, r.By[by])
	}
	for _, reason := range slices.Sorted(maps.Keys(r.Errors)) {
		t.Add("error: "+reason, r.Errors[reason])
	}
	p.Table(t)
}
