package servicecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewL7Command(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("l7", "Inspect and upgrade the L7 proxy",
		`  clustermesh l7 list --node east/node1
  clustermesh l7 tap default/shop`,
		newL7ListCommand(e), newL7StatsCommand(e), newL7TapCommand(e), newL7UpgradeCommand(e))
}

func newL7ListCommand(e *cli.Env) *cobra.Command {
	return cli.Query[*api.L7]{
		Use:   "list",
		Short: "List L7 ports with their algorithm and healthy backends per cluster",
		Example: `  clustermesh l7 list
  clustermesh l7 list --node east/node1 -o json | jq .fallbacks`,
		Get: (*api.Client).L7,
		Print: func(p *render.Printer, l *api.L7) {
			t := render.NewTable("SERVICE", "FAMILY", "FRONTENDS", "PROTOCOL", "ALGORITHM", "CLUSTERS", "BACKENDS", "STATUS")
			t.Optional("FAMILY", "FRONTENDS", "PROTOCOL", "ALGORITHM", "CLUSTERS")
			for _, r := range l.Routes {
				status := "pending"
				port := servingPort(l, r.Port)
				switch {
				case len(l.Proxies) == 0 || l.Proxies[0].Draining:
					status = "error: no proxy, balanced at L4"
				case port != nil:
					status = "done"
				}
				t.Add(routeName(r.Port), "IPv"+familyDigit(r.Port.Family), frontendsOf(port), cmp.Or(string(r.App), "auto"), algorithmText(r.Options), preference(r.Options), backendsText(port), status)
			}
			p.Table(t)
		},
	}.Command(e)
}

func routeName(k lb.PortKey) string { return k.Service.String() + ":" + k.Port }

func familyDigit(f lb.Family) string {
	if f == lb.IPv6 {
		return "6"
	}
	return "4"
}

// servingPort returns the active proxy's state for a port, or nil.
func servingPort(l *api.L7, key lb.PortKey) *state.PortStatus {
	if len(l.Proxies) == 0 || l.Proxies[0].Draining {
		return nil
	}
	for i, p := range l.Proxies[0].Ports {
		if p.Route.Port == key {
			return &l.Proxies[0].Ports[i]
		}
	}
	return nil
}

func frontendsOf(p *state.PortStatus) string {
	if p == nil {
		return ""
	}
	var all []string
	for _, f := range p.Frontends {
		all = append(all, f.String())
	}
	return strings.Join(all, ", ")
}

func algorithmText(o lb.L7Options) string {
	switch {
	case o.HashHeader != "":
		return "hash of header " + o.HashHeader
	case o.HashCookie != "":
		return "hash of cookie " + o.HashCookie
	case o.HashClient:
		return "hash of the client's IP"
	}
	return string(o.Algorithm)
}

// preference describes how clusters are chosen.
func preference(o lb.L7Options) string {
	switch {
	case len(o.Weights) > 0:
		var all []string
		for _, w := range o.Weights {
			all = append(all, fmt.Sprintf("%s=%d", w.Cluster, w.Weight))
		}
		return strings.Join(all, ",")
	case o.StrictFailover:
		return strings.Join(o.Failover, " > ") + " (strict)"
	case len(o.Failover) > 0:
		return strings.Join(o.Failover, " > ")
	case o.Affinity == lb.AffinityNone:
		return "any"
	}
	return string(o.Affinity)
}

// backendsText counts each cluster's healthy and total backends: "east 2/3, west 3/3".
func backendsText(p *state.PortStatus) string {
	if p == nil {
		return ""
	}
	healthy := map[string]int{}
	all := map[string]int{}
	for _, b := range p.Backends {
		all[b.Cluster]++
		if !b.Unhealthy && !b.Ejected && !b.Quarantined {
			healthy[b.Cluster]++
		}
	}
	var texts []string
	for _, c := range slices.Sorted(maps.Keys(all)) {
		texts = append(texts, fmt.Sprintf("%s %d/%d", c, healthy[c], all[c]))
	}
	return cmp.Or(strings.Join(texts, ", "), "none")
}

func newL7StatsCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "stats [SERVICE]",
		Short: "Show request counts, response codes and latency",
		Long: `Show total and in-flight requests, response codes, backend clusters and latency for each
L7 port since the proxy started. Name a Service to see its backends too.`,
		Example: `  clustermesh l7 stats
  clustermesh l7 stats default/shop --node east/node1
  clustermesh l7 stats -o json`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: e.CompleteServices(""),
	}
	withService(e, cmd, func(cmd *cobra.Command, c *api.Client, only lb.Name) error {
		l, err := c.L7(cmd.Context())
		if err != nil {
			return err
		}
		p := e.Printer()
		p.Rename = cli.ShowImports(cmd.Context(), c)
		return printL7Stats(p, l, only, f)
	})
	e.OutputFlag(cmd, &f)
	return cmd
}

func printL7Stats(p *render.Printer, l *api.L7, only lb.Name, f render.Format) error {
	ports := []state.PortStatus{}
	for _, proxy := range slices.Concat(l.Proxies, l.GatewayProxies) {
		for _, port := range proxy.Ports {
			if s := port.Route.Port.Service; only == (lb.Name{}) || s == lb.StoredName(only) || s == lb.DerivedName(only) {
				ports = append(ports, port)
			}
		}
	}
	if only != (lb.Name{}) && len(ports) == 0 {
		return fmt.Errorf("service %s does not use L7 load balancing on this node, or the proxy is not running: see clustermesh l7 list", only)
	}
	if f != render.FormatTable {
		return render.Encode(p.W, f, ports, false)
	}
	t := render.NewTable("SERVICE", "REQUESTS", "IN FLIGHT", "RETRIES", "P50", "P99", "TCP", "CLUSTERS", "CODES")
	t.Optional("TCP", "IN FLIGHT", "RETRIES", "P50", "CLUSTERS")
	for _, s := range ports {
		t.Add(routeName(s.Route.Port), s.Stats.Requests, s.Stats.InFlight, s.Stats.Retries, latency(s.Stats.P50MS, s.Stats.Sample), latency(s.Stats.P99MS, s.Stats.Sample), s.Stats.TCP,
			countsText(s.Stats.Clusters), countsText(s.Stats.Codes))
	}
	p.Table(t)
	if only != (lb.Name{}) {
		p.Printf("\n")
		p.Table(l7BackendTable(ports))
	}
	return nil
}

func l7BackendTable(ports []state.PortStatus) *render.Table {
	t := render.NewTable("SERVICE", "BACKEND", "NODE", "REQUESTS", "IN FLIGHT", "FAILURES", "EJECTIONS", "STATE")
	t.Optional("IN FLIGHT", "EJECTIONS", "SERVICE", "FAILURES")
	for _, s := range ports {
		for _, b := range s.Backends {
			health := "healthy"
			switch {
			case b.Unhealthy:
				health = strings.TrimSuffix("dead: "+b.Reason, ": ")
			case b.Ejected:
				health = "suspect: ejected"
			case b.Quarantined:
				health = "suspect: quarantined"
			case b.Failing, slices.Contains(s.Failing, b.Cluster):
				health = "suspect: failing"
			}
			t.Add(routeName(s.Route.Port), render.HostPort(b.Address.String(), b.Number, string(b.Port.Protocol)), render.NodeName(b.Cluster, b.Node), b.Requests, b.InFlight, b.Failures, b.Ejections, health)
		}
	}
	return t
}

func latency(ms float64, sample int) string {
	if sample == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f ms", ms)
}

// countsText lists counts by name: "200: 12, 503: 1".
func countsText(m map[string]uint64) string {
	var texts []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		texts = append(texts, fmt.Sprintf("%s: %d", k, m[k]))
	}
	return strings.Join(texts, ", ")
}

func newL7TapCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	percent := 100.0
	cmd := &cobra.Command{
		Use:   "tap SERVICE",
		Short: "Stream a Service's requests from this node's proxy",
		Long: `Print each request to a Service as it completes on this node's proxy, until interrupted.
Use sampling for busy Services. Records are dropped if output falls behind, so requests
are never delayed. Query strings are omitted because they may contain secrets.`,
		Example: `  clustermesh l7 tap default/shop --node east/node1
  clustermesh l7 tap default/shop --sample 1 -o json`,
		Args: func(cmd *cobra.Command, args []string) error {
			if !(percent > 0 && percent <= 100) {
				return cli.UsageError("--sample %v: want a percentage above 0 and up to 100", percent)
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		ValidArgsFunction: e.CompleteServices(""),
	}
	withService(e, cmd, func(cmd *cobra.Command, c *api.Client, service lb.Name) error {
		p := e.Printer()
		p.Rename = cli.ShowImports(cmd.Context(), c)
		return tapL7(cmd.Context(), p, c.TapL7(cmd.Context(), service, percent), f)
	})
	e.OutputFlag(cmd, &f)
	cmd.Flags().Float64Var(&percent, "sample", 100, "`PERCENT` of requests to show")
	return cmd
}

func tapL7(ctx context.Context, p *render.Printer, records iter.Seq2[state.TapRecord, error], f render.Format) error {
	for r, err := range records {
		switch {
		case errors.Is(err, context.Canceled) && ctx.Err() != nil:
			return nil // There is no other way to stop it.
		case err != nil:
			return err
		case f != render.FormatTable:
			if err := render.Encode(p.W, f, r, true); err != nil {
				return err
			}
		default:
			p.Printf("%s\n", render.Printable(tapText(&r)))
		}
	}
	return nil
}

// tapText formats a request on one line.
func tapText(r *state.TapRecord) string {
	result := fmt.Sprint(r.Status)
	switch {
	case r.GRPC != nil:
		result = fmt.Sprintf("%d grpc:%d", r.Status, *r.GRPC)
	case r.Status == 0:
		result = "cut"
	}
	if r.Protocol == "tcp" {
		result = "forwarded"
	}
	words := []string{r.Time.Local().Format("15:04:05.000"), r.Service, r.Protocol, r.Client}
	if r.Method != "" {
		words = append(words, r.Method, r.Host+r.Path)
	}
	words = append(words, "→", cmp.Or(strings.TrimPrefix(r.Cluster+" "+r.Backend, " "), "nobody"), result, render.Millis(r.Took))
	if r.Local != "" {
		words = append(words, "("+r.Local+")")
	}
	if r.Retries > 0 {
		words = append(words, fmt.Sprintf("after %d retries", r.Retries))
	}
	return strings.Join(words, "  ")
}

func newL7UpgradeCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "upgrade",
		Short: "Replace this node's L7 proxy without dropping requests",
		Long: `Start a new L7 proxy from the binary on disk. It takes over new connections once it has
synced, while the old proxy finishes its requests and streams. An upgraded agent does
this automatically. The gateway proxy, if there is one, is replaced too.`,
		Example: "  clustermesh l7 upgrade --node east/node1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx, cancel := context.WithTimeout(cmd.Context(), time.Minute)
			defer cancel()
			done, err := c.UpgradeL7(ctx)
			if err != nil {
				return err
			}
			if f != render.FormatTable {
				return render.Encode(e.Out, f, done, false)
			}
			printUpgraded(e.Printer(), "", done.PID, done.Before)
			printUpgraded(e.Printer(), "gateway: ", done.GatewayPID, done.GatewayBefore)
			return nil
		},
	}
	e.OutputFlag(cmd, &f)
	return cmd
}

func printUpgraded(p *render.Printer, prefix string, pid, before int) {
	switch {
	case pid == 0:
	case before == 0: // it had just ended
		p.Printf("%sstarted proxy process %d; none was running before\n", prefix, pid)
	default:
		p.Printf("%sstarted proxy process %d; process %d is draining its connections\n", prefix, pid, before)
	}
}

// GatewayProxyText summarizes the gateway proxy for status. It is empty if none
// runs.
func GatewayProxyText(s api.L7Summary) string {
	if s.GatewayPID == 0 {
		return ""
	}
	text := fmt.Sprintf("Gateway: proxy is process %d", s.GatewayPID)
	if s.GatewayDraining > 0 {
		text += fmt.Sprintf(", %d draining", s.GatewayDraining)
	}
	return text
}

// L7Text summarizes L7 load balancing for status. It is empty if no Service uses it.
func L7Text(s api.L7Summary) string {
	if s.Services == 0 && s.PID == 0 {
		return ""
	}
	text := fmt.Sprintf("L7: %d services, no proxy", s.Services)
	if s.PID != 0 {
		text = fmt.Sprintf("L7: %d services, proxy PID %d", s.Services, s.PID)
	}
	if s.Draining > 0 {
		text += fmt.Sprintf(", %d draining", s.Draining)
	}
	return text + fmt.Sprintf(", %d connections fell back to L4", s.Fallbacks)
}
