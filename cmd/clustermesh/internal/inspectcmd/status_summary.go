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

// printStatusSummary prints one line per component.
func printStatusSummary(p *render.Printer, s *api.Status) {
	p.Printf("\n")
	line := func(name, text string) { p.Printf("  %s  %s\n", render.Pad(name, 10), text) }
	state := func(text string) string { return p.Paint(render.ColorOf(text), render.Printable(text)) }
	line("Agent", fmt.Sprintf("version %s, up %s, cluster ID %d", render.Printable(s.Version), p.Age(s.Started), s.ClusterID))
	for _, store := range s.Stores {
		if store.Local {
			store.LastError = "" // it is among the problems
			line("etcd", state(etcdStatus(store)))
		}
	}
	if text := credentialsText(s.Credentials); text != "" {
		line("Credential", text)
	}
	if k := s.Kubernetes; k != nil {
		line("Kubernetes", state(kubernetesState(&api.Kubernetes{Connected: k.Connected, Synced: k.Synced})))
	}
	if s.Encryption.Mode != "" {
		line("Encryption", render.Printable(string(s.Encryption.Mode)))
	}
	if s.Routing != nil {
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
	if s.BigTCP.Mode != "" && s.BigTCP.Mode != api.BigTCPOff {
		line("BIG TCP", bigTCPText(s.BigTCP))
	}
	line("Mesh", render.Plural(s.Tables["nodes"].Rows, "node"))
	for _, b := range s.Behind {
		line("Version", behindText(b))
	}
	peers := []string{"none"}
	for i, peer := range s.Peers {
		peers = append(peers[:i], render.Printable(peer.Name)+" "+state(peer.State))
		if peer.Path.Indirect() {
			peers[i] += " (" + render.Printable(peer.PathText()) + ")"
		}
		if peer.Scope.Limited() {
			peers[i] += " (scoped)"
		}
	}
	if text := peercmd.TransitText(s.Transit); text != "" {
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
