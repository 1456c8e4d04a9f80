//go:build linux && !client

package daemoncmd

import (
	"errors"
	"fmt"
	"net"
	"os"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/heap"
	"causeway/datapath"
	"causeway/internal/unroot"
	"causeway/internal/version"
	"causeway/lb/l7"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/state"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// firstInheritedFD is the first file descriptor after stdin, stdout and stderr.
const firstInheritedFD = 3

// NewProxyCommand returns the command that an agent starts as its proxy. It also
// runs standalone.
func NewProxyCommand() *cobra.Command {
	cfg := l7.Config{Limits: exchange.DefaultLimits(), Release: version.Current()}
	cfg.OpenMaps = func(dir string) (gate.Kernel, error) { return datapath.OpenPolicyView(dir) }
	cfg.OpenPods = func(dir string) (l7.LocalPods, error) { return datapath.OpenLocalPods(dir) }
	var standalone, level string
	var listeners int
	c := &cobra.Command{
		Use:   "proxy (--agent SOCKET --listeners N | --standalone FILE)",
		Short: "Run the L7 proxy",
		Long: `Run the L7 proxy until SIGTERM, then finish in-flight requests. The agent starts the
proxy when it is needed and restarts it if it fails.

With --agent, the proxy gets its configuration from the agent and inherits its
listeners. For tests and benchmarks, --standalone reads the same newline-delimited JSON
from a file and listens on the Service addresses.

With --gateway, it serves Gateways and Ingresses instead of Services. With --agent it
then drops root privileges before it accepts a connection. The pods' proxy does so before
it accepts keys for TLS inspection.`,
		Example: `  clustermesh proxy --standalone services.ndjson --admin /tmp/proxy.sock
  curl --unix-socket /tmp/proxy.sock http://proxy/v1/ports`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			switch {
			case (cfg.Agent == "") == (standalone == ""):
				return cli.UsageError("specify exactly one state source: --agent SOCKET or --standalone FILE")
			case standalone != "" && listeners > 0:
				return cli.UsageError("--listeners cannot be combined with --standalone, which opens its own listeners")
			case standalone == "" && listeners < 1:
				return cli.UsageError("--listeners: want the number of inherited listening sockets, 1 or more")
			}
			trimMemory(c)
			cfg.File = standalone
			cfg.Standalone = standalone != ""
			if cfg.Gateway {
				cfg.Limits = exchange.GatewayLimits()
				heap.Frugal()
			}
			if !cfg.Gateway && !cfg.Standalone {
				cfg.KeysUser = state.KeysUID
			}
			if cfg.Log, err = newLogger(level); err != nil {
				return err
			}
			if unroot.Restarted() { // RunConfined has passed on the results of the steps below.
				return l7.RunConfined(c.Context(), cfg)
			}
			if cfg.Version, err = l7.BuildID(); err != nil {
				return err
			}
			if cfg.Listeners, err = inheritedListeners(listeners); err != nil {
				return err
			}
			// The proxy needs no precise timers either, and the runtime's thread monitor
			// would take a twelfth of its CPU time under load.
			if err := setTimerSlack(agentTimerSlack); err != nil {
				cfg.Log.Warn("failed to set timer slack; the proxy will use more CPU", "error", err)
			}
			// Child processes must not gain privileges.
			if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
				cfg.Log.Warn("failed to set no_new_privs; the proxy could gain privileges", "error", err)
			}
			if cfg.Standalone {
				return l7.Run(c.Context(), cfg)
			}
			return l7.RunConfined(c.Context(), cfg)
		},
	}
	f := c.Flags()
	f.StringVar(&cfg.Agent, "agent", "", "agent `SOCKET` to read configuration from")
	f.BoolVar(&cfg.Gateway, "gateway", false, "serve Gateways and Ingresses instead of Services")
	f.StringVar(&cfg.Admin, "admin", "", "`SOCKET` for the admin API")
	f.IntVar(&listeners, "listeners", 0, "number of inherited listeners, starting at file descriptor 3")
	f.StringVar(&standalone, "standalone", "", "read Services from `FILE` and listen on their addresses")
	f.DurationVar(&cfg.DrainTime, "drain-time", l7.DefaultDrainTime, "grace period for connections after a new proxy takes over")
	f.DurationVar(&cfg.StopTime, "stop-time", l7.DefaultStopTime, "grace period for connections after SIGTERM")
	f.Float64Var(&cfg.AccessLog, "access-log", 0, "`PERCENT` of requests to log")
	f.BoolVar(&cfg.AccessLogJSON, "access-log-json", false, "keep the logged requests as JSON for the agent to read")
	f.StringVar(&cfg.OTLP, "otlp", "", "OpenTelemetry collector `URL` for spans, such as http://127.0.0.1:4317")
	f.StringVar(&cfg.OTLPCAFile, "otlp-ca", "", "`FILE` with the CA of an https collector (default: public CAs)")
	f.Float64Var(&cfg.TracePercent, "trace-percent", 1, "`PERCENT` of requests without a traceparent to trace")
	// Only the next agent reads these, from the command line; see proxy.Config.
	f.Int("address-map-size", 0, "`NUMBER` of entries that fit in the BPF address map")
	f.Lookup("address-map-size").Hidden = true
	f.String("otlp-ca-digest", "", "`DIGEST` of the CA file when the proxy started")
	f.Lookup("otlp-ca-digest").Hidden = true
	f.StringVar(&level, "log-level", "info", "log `LEVEL`: debug, info, warn or error")
	return c
}

// inheritedListeners returns the listeners that the process was started with.
func inheritedListeners(n int) (listeners []net.Listener, err error) {
	for i := range n {
		unix.CloseOnExec(firstInheritedFD + i)
		file := os.NewFile(uintptr(firstInheritedFD+i), fmt.Sprintf("listener %d", i))
		l, e := net.FileListener(file)
		if e != nil {
			err = errors.Join(err, fmt.Errorf("file %d, which should be a listening socket: %w", firstInheritedFD+i, e))
			continue
		}
		listeners = append(listeners, l)
		_ = file.Close() // the listener has a copy
	}
	return listeners, err
}
