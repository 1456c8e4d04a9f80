package main

import (
	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newSVIDCommand(e *env) *cobra.Command {
	list := query[api.WorkloadIdentity]{
		use:   "list",
		short: "List a node's SVIDs and trust bundles",
		long: `List the trust bundles that a node gives its pods, and the SVIDs of the pods that have
asked for one.`,
		example: "  clustermesh svid list --context east",
		get:     (*api.Client).WorkloadIdentity,
		print:   printWorkloadIdentity,
	}
	rotate := query[api.WorkloadIdentity]{
		use:   "rotate-ca",
		short: "Rotate the workload CA of a cluster without Kubernetes",
		long: `Generate a new workload CA. Its root is published first, and it signs after half an SVID
lifetime. The old root stays trusted until its SVIDs have expired. With an upstream
issuer, request a new intermediate instead.

On Kubernetes, change the annotation causeway.io/rotate of the Secret
causeway-workload-ca instead.`,
		example: "  clustermesh svid rotate-ca",
		get:     (*api.Client).RotateWorkloadCA,
		print:   printWorkloadIdentity,
	}
	return family("svid", "Inspect workload identity and rotate its CA", "  clustermesh svid list", list.command(e), rotate.command(e),
		newSVIDBundleCommand(e), newSVIDOIDCCommand(e))
}

func printWorkloadIdentity(p *printer, w api.WorkloadIdentity) {
	p.printf("Trust domain: %s\n", w.TrustDomain)
	if w.JWTIssuer != "" {
		p.printf("JWT issuer:   %s\n", printable(w.JWTIssuer))
	}
	if !w.CAExpires.IsZero() {
		p.printf("CA expires:   %s\n", minute(w.CAExpires))
	}
	if w.CARenewalError != "" {
		p.printf("CA renewal:   %s\n", printable(w.CARenewalError))
	}
	switch {
	case w.Rotating && w.NewCASignsFrom.IsZero():
		p.printf("Rotation:     waiting to publish the new root in etcd\n")
	case w.Rotating:
		p.printf("Rotation:     the new CA signs from %s\n", minute(w.NewCASignsFrom))
	}
	if len(w.Bundles) > 0 {
		t := newTable("TRUST DOMAIN", "ROOT", "EXPIRES")
		for _, b := range w.Bundles {
			for _, root := range b.Roots {
				t.add(b.TrustDomain, root.SHA256[:min(len(root.SHA256), 16)], minute(root.Expires))
			}
		}
		p.printf("\n")
		p.table(t)
	}
	printFederatedDomains(p, w.Federated)
	if len(w.SVIDs) > 0 {
		t := newTable("POD", "SPIFFE ID", "EXPIRES", "ERROR")
		for _, s := range w.SVIDs {
			t.add(s.Pod, s.ID, p.until(s.Expires), s.Error)
		}
		p.printf("\n")
		p.table(t)
	}
	for _, problem := range w.Problems {
		p.printf("\n%s %s\n", p.paint(yellow, "Problem:"), printable(problem))
	}
}
