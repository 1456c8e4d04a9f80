package inspectcmd

import (
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/peercmd"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/cmd/clustermesh/internal/servicecmd"
	"causeway/internal/cilium"
	"causeway/observe/api"
)

// summaryLine prints the state of one component.
func summaryLine(p *render.Printer, name, text string) {
	p.Printf("  %s  %s\n", render.Pad(name, 10), text)
}

func paintState(p *render.Printer, text string) string {
	return p.Paint(render.ColorOf(text), render.Printable(text))
}

// printStatusSummary prints one line per component. For a cluster, it leaves out those that
// depend on the node that was asked.
func printStatusSummary(p *render.Printer, s *api.Status) {
	p.Printf("\n")
	line := func(name, text string) { summaryLine(p, name, text) }
	ofNode := s.Findings == nil
	if ofNode {
		printNodeSummary(p, s)
	} else {
		printClusterSummary(p, s)
	}

	if s.Encryption.Mode != "" {
		line("Encryption", render.Printable(string(s.Encryption.Mode)))
	}
	if s.Routing != nil && ofNode {
		lines := routingLines(s.Routing)
		line("Routing", lines[0])
		for _, text := range lines[1:] {
			line("", text)
		}
	}
	if text := s.PolicyMode.Describe(); text != "" {
		line("Policy", "mode "+render.Printable(text))
	}
	if s.Migration != "" {
		line("Migration", render.Printable(cilium.DescribeStage(s.Migration)))
	}
	if ofNode && s.BigTCP.Mode != "" && s.BigTCP.Mode != api.BigTCPOff {
		line("BIG TCP", bigTCPText(s.BigTCP))
	}
	line("Mesh", render.Plural(s.Tables["nodes"].Rows, "node"))
	for _, b := range s.Behind {
		line("Version", behindText(b))
	}
	peers := []string{"none"}
	for i, peer := range s.Peers {
		peers = append(peers[:i], render.Printable(peer.Name)+" "+paintState(p, peer.State))
		if peer.Path.Indirect() {
			peers[i] += " (" + render.Printable(peer.PathText()) + ")"
		}
		if peer.Scope.Limited() {
			peers[i] += " (scoped)"
		}
	}
	if text := peercmd.TransitText(s.Transit); text != "" && ofNode {
		line("Transit", text)
	}
	if text := servicecmd.DelegationsText(s.DNSDelegations); text != "" {
		line("Global DNS", text)
	}
	line("Peers", strings.Join(peers, ", "))
	if len(s.Federated) > 0 {
		line("Federated", federatedText(s.Federated))
	}
	p.Printf("\n")
	if len(s.ProblemDetails) > 0 {
		p.Printf("%s\n", p.Paint(render.Faint, "Each [ID] has a section in docs/use/troubleshooting.md."))
	}
	p.Printf("%s\n", p.Paint(render.Faint, "Add --verbose for details."))
}

func printNodeSummary(p *render.Printer, s *api.Status) {
	summaryLine(p, "Agent",
		fmt.Sprintf("version %s, up %s, cluster ID %d", render.Printable(s.Version), p.Age(s.Started), s.ClusterID))
	for _, store := range s.Stores {
		if store.Local {
			store.LastError = "" // it is among the problems
			summaryLine(p, "etcd", paintState(p, etcdStatus(store)))
		}
	}
	if text := credentialsText(s.Credentials); text != "" {
		summaryLine(p, "Credential", text)
	}
	if k := s.Kubernetes; k != nil {
		summaryLine(p, "Kubernetes", paintState(p, kubernetesState(&api.Kubernetes{Connected: k.Connected, Synced: k.Synced})))
	}
}

func printClusterSummary(p *render.Printer, s *api.Status) {
	f := s.Findings
	total := f.Answered.Count + len(f.Silent) + len(f.Older)
	summaryLine(p, "Cluster", fmt.Sprintf("ID %d, %d of %s answered", s.ClusterID, f.Answered.Count, render.Plural(total, "node")))
	if !s.Credentials.Expires.IsZero() {
		summaryLine(p, "Credential", render.Printable(s.Credentials.Mode))
	}
}
