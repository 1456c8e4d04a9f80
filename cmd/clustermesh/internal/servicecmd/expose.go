package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/internal/yamlfile"
	"causeway/lb"
	"causeway/observe/api"
)

// defaultGrace is a pod's default terminationGracePeriodSeconds.
const defaultGrace = 30 * time.Second

type exposeOptions struct {
	files                    []string
	ports, addresses, labels []string
	health                   api.HostHealthCheck
	namespace                string
	prune, export, headless  bool
}

func newServiceExposeCommand(e *cli.Env) *cobra.Command {
	var o exposeOptions
	cmd := &cobra.Command{
		Use:   "expose (SERVICE --port PORT | -f FILE)",
		Short: "Make a server on this host a backend of a Service",
		Long: `Make a server on this host a backend of a Service, also after a reboot. If this cluster
lacks the Service, a global one is created. Repeating the command replaces the settings.
If a peer exports the Service, the server also joins its clusterset.local name.

A port is [NAME=]PORT[:HOSTPORT][/udp], where PORT is the Service's. No other port is opened.
The server sees its clients at ` + identity.ForwarderSources[0].String() + ` or ` +
			identity.ForwarderSources[1].String() + `.

A server that listens only on 127.0.0.1 needs --address 127.0.0.1. Its own end of each connection
is then localhost, which some servers take for a local client, as RabbitMQ does for its
guest account.

A server that fails its health check only causes a warning: it gets traffic once it passes.
See docs/use/hosts.md#servers-on-hosts for the file's format.`,
		Example: `  clustermesh service expose shop/db --port 5432 --label tier=data
  clustermesh service expose shop/web --port 80:8080 --health-http /healthz
  clustermesh service expose -f host-services.yaml --prune`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: e.CompleteServices(""),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.run(e, cmd, args) },
	}
	cli.NamespaceFlag(cmd, &o.namespace)
	cmd.Flags().StringArrayVarP(&o.files, "filename", "f", nil, "`FILE` with a list of host services, or - for stdin (repeatable)")
	cmd.MarkFlagsMutuallyExclusive("filename", "namespace")
	f := cmd.Flags()
	f.StringSliceVar(&o.ports, "port", nil, "`PORT` to expose; repeatable")
	f.StringSliceVar(&o.labels, "label", nil, "`KEY=VALUE` for policies, besides app=NAME; repeatable")
	f.StringSliceVar(&o.addresses, "address", nil, "`IP` of the server (default: the node's)")
	f.StringVar(&o.health.HTTP, "health-http", "", "`PATH` that must return a status from 200 to 399")
	f.Uint16Var(&o.health.Port, "health-port", 0, "host `PORT` for --health-http (default: the first TCP port)")
	f.StringVar(&o.health.Timeout, "health-timeout", "", "`DURATION` after which a check fails (default 1.5s)")
	f.BoolVar(&o.export, "export", false, "also serve NAME.NAMESPACE.svc.clusterset.local if no peer exports it")
	f.BoolVar(&o.headless, "headless", false, "like --export, but the name resolves to the servers")
	f.BoolVar(&o.prune, "prune", false, "unexpose the services that the file does not list")
	for _, name := range []string{
		"port", "label", "address", "health-http", "health-port", "health-timeout", "export", "headless",
	} {
		cmd.MarkFlagsMutuallyExclusive("filename", name)
		_ = cmd.RegisterFlagCompletionFunc(name, cobra.NoFileCompletions) // The flag exists.
	}
	return cmd
}

func (o exposeOptions) run(e *cli.Env, cmd *cobra.Command, args []string) error {
	wanted, err := o.services(cmd.Context(), e, args)
	if err != nil {
		return err
	}
	var ref cli.ServiceRef
	if len(args) > 0 {
		ref, err = cli.ParseService(args[0], o.namespace)
		if err != nil {
			return err
		}
	}

	c, err := e.Client(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	if len(args) > 0 {
		name, err := ref.Resolve(cmd.Context(), c)
		if err != nil {
			return err
		}
		wanted[0].Service = name.String()
	}

	results, err := c.Expose(cmd.Context(), wanted)
	for _, s := range results {
		printExposed(e, s)
	}
	if err != nil || !o.prune {
		return err
	}
	return pruneExposed(cmd.Context(), e, c, wanted)
}

// services returns the file's services, or else the flags' one without its name.
func (o exposeOptions) services(ctx context.Context, e *cli.Env, args []string) ([]api.HostService, error) {
	if len(o.files) > 0 && len(args) == 0 {
		return cli.Work(ctx, &e.Console, func(func(string)) ([]api.HostService, error) { return readHostServices(e, o.files) })
	}
	if len(args) == 0 || len(o.ports) == 0 || o.prune {
		return nil, cli.UsageError("specify either a Service and --port, or -f FILE and optionally --prune")
	}
	s := api.HostService{Health: o.health, Labels: identity.Labels{}, Export: o.export, Headless: o.headless}
	for _, text := range o.ports {
		port, ok := parseHostPort(text)
		if !ok {
			return nil, cli.UsageError("invalid --port %q: use [NAME=]PORT[:HOSTPORT][/udp], with ports from 1 to 65535", text)
		}
		s.Ports = append(s.Ports, port)
	}
	for _, text := range o.addresses {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return nil, cli.UsageError("invalid --address %q: use an IP of this host", text)
		}
		s.Addresses = append(s.Addresses, a)
	}
	for _, text := range o.labels {
		key, value, ok := strings.Cut(text, "=")
		if !ok {
			return nil, cli.UsageError("invalid --label %q: use KEY=VALUE", text)
		}
		s.Labels[key] = value
	}
	return []api.HostService{s}, nil
}

func parseHostPort(text string) (p api.HostServicePort, ok bool) {
	m := regexp.MustCompile(`^(?:([^=]+)=)?([1-9]\d*)(?::([1-9]\d*))?(?:/((?i)tcp|udp))?$`).FindStringSubmatch(text)
	if m == nil {
		return p, false
	}
	port, err := strconv.ParseUint(m[2], 10, 16)
	hostPort, hostErr := strconv.ParseUint("0"+m[3], 10, 16)
	return api.HostServicePort{
		Name: m[1], Port: uint16(port), HostPort: uint16(hostPort), Protocol: l4.Protocol(strings.ToUpper(m[4])),
	}, err == nil && hostErr == nil
}

func readHostServices(e *cli.Env, files []string) (all []api.HostService, err error) {
	for _, name := range files {
		var data []byte
		if name == "-" {
			name = "stdin"
			data, err = yamlfile.ReadAll(e.Stdin(), name, yamlfile.Small.Bytes)
		} else {
			data, err = yamlfile.ReadFile(name, yamlfile.Small.Bytes)
		}
		if err != nil {
			return nil, err
		}

		services, err := parseHostServices(data)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		all = append(all, services...)
	}
	return all, nil
}

// parseHostServices reads every document, and rejects an empty file, because --prune
// removes what it does not return.
func parseHostServices(data []byte) (all []api.HostService, err error) {
	documents, err := yamlfile.ParseSettings(data)
	if err != nil {
		return nil, err
	}
	if len(documents) == 0 {
		return nil, errors.New("the file is empty: write [] for no host services")
	}

	for _, document := range documents {
		var list []api.HostService
		if err := document.Unmarshal(&list); err != nil {
			return nil, fmt.Errorf("%w; want a list such as [{service: shop/db, ports: [{port: 5432}]}]", err)
		}
		all = append(all, list...)
	}

	for _, s := range all {
		for i, p := range s.Ports {
			s.Ports[i].Protocol = l4.Protocol(strings.ToUpper(string(p.Protocol)))
		}
	}
	return all, nil
}

func describeForwards(s api.HostServiceStatus) string {
	var all []string
	for _, f := range s.Forwards {
		all = append(all, fmt.Sprintf("%d/%s → %s", f.ServicePort, f.Protocol, f.To))
	}
	if len(all) == 0 {
		for _, p := range s.Ports {
			all = append(all, p.String())
		}
	}
	return strings.Join(all, ", ")
}

func printExposed(e *cli.Env, s api.HostServiceStatus) {
	fmt.Fprintf(e.Out, "service %s exposed: %s (%s)\n", s.Service, describeForwards(s), s.State)
	if slices.ContainsFunc(s.Forwards, func(f identity.Forward) bool { return f.To.Addr().IsLoopback() }) {
		fmt.Fprintf(e.Err, "note: 127.0.0.1 now has remote clients, which come from %s; %s\n",
			identity.ForwarderSources[0], api.LoopbackRisk)
	}
	if s.Problem != "" {
		e.Warnf("service %s: %s", s.Service, render.Printable(s.Problem))
	}
}

func pruneExposed(ctx context.Context, e *cli.Env, c *api.Client, keep []api.HostService) error {
	all, err := c.HostServices(ctx)
	for _, s := range all {
		if !slices.ContainsFunc(keep, func(k api.HostService) bool { return k.Service == s.Service }) {
			err = errors.Join(err, unexpose(ctx, e, c, lb.ParseName(s.Service), defaultGrace))
		}
	}
	return err
}

func newServiceUnexposeCommand(e *cli.Env) *cobra.Command {
	var grace time.Duration
	cmd := &cobra.Command{
		Use:   "unexpose SERVICE",
		Short: "Remove this host's server from a Service",
		Long: `Remove this host's server from a Service. New connections go to the other backends, and
the command returns when the open ones have closed or the grace period ends. If you interrupt
it, the agent continues. A Service that "expose" created is deleted with its last server.`,
		Example:           "  clustermesh service unexpose shop/db --grace 5m",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: e.CompleteHostServices(),
	}
	withService(e, cmd, func(cmd *cobra.Command, c *api.Client, name lb.Name) error {
		return unexpose(cmd.Context(), e, c, name, grace)
	})
	cmd.Flags().DurationVar(&grace, "grace", defaultGrace, "longest `DURATION` to wait for open connections")
	return cmd
}

func unexpose(ctx context.Context, e *cli.Env, c *api.Client, name lb.Name, grace time.Duration) error {
	if err := c.Unexpose(ctx, name, grace); err != nil {
		return err
	}
	if grace > 0 {
		fmt.Fprintf(e.Err, "waiting up to %s for the open connections to %s\n", grace, name)
	}
	for {
		all, err := c.HostServices(ctx)
		switch i := slices.IndexFunc(all, func(s api.HostServiceStatus) bool { return s.Service == name.String() }); {
		case err != nil:
			return err
		case i < 0:
			fmt.Fprintf(e.Out, "service %s unexposed\n", name)
			return nil
		case all[i].State != identity.EndpointTerminating:
			return fmt.Errorf("service %s was exposed again meanwhile", name)
		}
		if err := wait.SleepErr(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

func newServiceExposedCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.HostServiceStatus]{
		Use:     "exposed",
		Short:   "List the servers that this host exposes, with their health",
		Example: "  clustermesh service exposed",
		Get:     (*api.Client).HostServices,
		Print: func(p *render.Printer, all []api.HostServiceStatus) {
			t := render.NewTable("SERVICE", "PORTS", "LABELS", "STATE")
			t.Optional("LABELS")
			for _, s := range all {
				t.Add(s.Service, describeForwards(s), s.Labels.String(), string(s.State))
			}
			p.Table(t)
			for _, s := range all {
				if s.Problem != "" {
					p.Printf("%s: %s\n", s.Service, render.Printable(s.Problem))
				}
			}
		},
	}.Command(e)
}
