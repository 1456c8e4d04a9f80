package main

import (
	"fmt"
	"strings"

	"causeway/agent/api"
)

// printStatusSummary prints the problems and one line per component.
func printStatusSummary(p *printer, s *api.Status) {
	printVerdict(p, s)
	p.printf("\n")
	line := func(name, text string) { p.printf("  %s  %s\n", pad(name, 10), text) }
	state := func(text string) string { return p.paint(colourOf(text), printable(text)) }
	line("Agent", fmt.Sprintf("version %s, up %s, cluster ID %d", printable(s.Version), p.age(s.Started), s.ClusterID))
	for _, store := range s.Stores {
		if store.Local {
			store.LastError = "" // it is among the problems
			line("etcd", state(storeStatus(store)))
		}
	}
	if text := credentialsText(s.Credentials); text != "" {
		line("Credential", text)
	}
	if k := s.Kubernetes; k != nil {
		line("Kubernetes", state(kubernetesState(&api.Kubernetes{Connected: k.Connected, Synced: k.Synced})))
	}
	if s.Encryption.Mode != "" {
		line("Encryption", printable(string(s.Encryption.Mode)))
	}
	if s.BigTCP.Mode != "" && s.BigTCP.Mode != api.BigTCPOff {
		line("BIG TCP", bigTCPText(s.BigTCP))
	}
	line("Mesh", counted(s.Tables["nodes"].Rows, "node"))
	for _, b := range s.Behind {
		line("Version", behindText(b))
	}
	peers := []string{"none"}
	for i, peer := range s.Peers {
		peers = append(peers[:i], printable(peer.Name)+" "+state(peer.State))
		if peer.Path.Indirect() {
			peers[i] += " (" + printable(peer.PathText()) + ")"
		}
		if peer.Scope.Limited() {
			peers[i] += " (scoped)"
		}
	}
	if text := transitText(s.Transit); text != "" {
		line("Transit", text)
	}
	if text := delegationsText(s.DNSDelegations); text != "" {
		line("Global DNS", text)
	}
	line("Peers", strings.Join(peers, ", "))
	if len(s.Federated) > 0 {
		line("Federated", federatedText(s.Federated))
	}
	p.printf("\n")
	if len(s.ProblemDetails) > 0 {
		p.printf("%s\n", p.paint(faint, "Each [ID] has a section in docs/use/troubleshooting.md."))
	}
	p.printf("%s\n", p.paint(faint, "Add --verbose for details."))
}
