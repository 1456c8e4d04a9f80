package main

import (
	"fmt"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/agent/overview"
	"causeway/lb"

	"github.com/spf13/cobra"
)

// servicePrefix tells a service from a peer.
const servicePrefix = "service/"

// serviceWalk is what "troubleshoot service/…" says.
type serviceWalk struct {
	Service string          `json:"service"`
	OK      bool            `json:"ok"`
	Verdict string          `json:"verdict,omitempty"` // the first failure
	Steps   []overview.Step `json:"steps"`
	Flows   *recentFlows    `json:"flows,omitempty"`
}

// troubleshootService looks at a service, NAMESPACE/NAME or NAME of the namespace default.
func (ts troubleshooter) troubleshootService(cmd *cobra.Command, c *api.Client, text, from string, f format) error {
	ctx := cmd.Context()
	namespace, name, ok := strings.Cut(text, "/")
	if !ok {
		namespace, name = "default", text
	}
	of := lb.Name{Namespace: namespace, Name: name}
	services, err := c.Services(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(services, func(s api.Service) bool { return s.Name == of })
	if i < 0 {
		return fmt.Errorf("service %s was not found in any connected cluster: check that its namespace is %s", of, namespace)
	}
	tries, err := c.TryService(ctx, of)
	if err != nil {
		return err
	}
	w := serviceWalk{Service: of.String(), OK: true, Steps: overview.Walk(&services[i], tries)}
	if from != "" {
		steps, err := ts.tryFrom(cmd, c, of, from)
		if err != nil {
			return err
		}
		w.Steps = append(w.Steps, steps...)
	}
	w.Flows = ts.serviceFlows(cmd, of)
	if broken := slices.IndexFunc(w.Steps, func(s overview.Step) bool { return !s.OK }); broken >= 0 {
		w.OK, w.Verdict = false, w.Steps[broken].Detail
	}
	if f != formatTable {
		err = encode(ts.out, f, w, false)
	} else {
		printServiceWalk(ts.printer(), &w)
	}
	if err == nil && !w.OK {
		return &exitError{code: exitFailed}
	}
	return err
}

// tryFrom has the agent of a pod's node connect to a service as the pod does.
func (ts troubleshooter) tryFrom(
	cmd *cobra.Command, c *api.Client, of lb.Name, from string,
) (steps []overview.Step, err error) {
	pod := strings.TrimPrefix(from, "pod/")
	if !strings.Contains(pod, "/") {
		pod = "default/" + pod
	}
	status, err := c.Status(cmd.Context())
	if err != nil {
		return nil, err
	}
	addresses, err := c.Addresses(cmd.Context())
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(addresses, func(a api.Address) bool { return a.Endpoint == pod && a.Cluster == status.Cluster })
	if i < 0 {
		return nil, fmt.Errorf("cluster %s has no pod %s in its pod network: run this command in the pod's cluster", status.Cluster, pod)
	}
	at := c
	if node := addresses[i].Node; node != status.Node {
		if at, err = ts.clientAt(cmd, status.Cluster, node); err != nil {
			return nil, fmt.Errorf("the pod's node %s: %w", node, err)
		}
		defer at.Close()
	}
	tries, err := at.TryServiceFrom(cmd.Context(), of, pod)
	if err != nil {
		return nil, err
	}
	for _, t := range tries {
		step := overview.Step{What: "from pod", OK: t.Error == "", Detail: fmt.Sprintf("%s connected to %s in %.1f ms", pod, t.Address, t.Took)}
		if t.Error != "" {
			step.Detail = fmt.Sprintf("%s cannot reach %s: %s", pod, t.Address, t.Error)
		}
		steps = append(steps, step)
	}
	return steps, nil
}

func printServiceWalk(p *printer, w *serviceWalk) {
	p.printf("%s\n", p.paint(bold, printable(w.Service)))
	for _, s := range w.Steps {
		word, colour := "ok    ", ""
		if !s.OK {
			word, colour = "broken", red
		}
		p.printf("  %s  %-10s  %s\n", p.paint(colour, word), s.What, printable(s.Detail))
	}
	p.recentFlows(w.Flows)
	if w.OK {
		p.printf("%s\n", p.paint(green, printable(w.Service)+": ok"))
	} else {
		p.printf("%s\n", p.paint(red, printable(w.Service+": "+w.Verdict)))
	}
}
