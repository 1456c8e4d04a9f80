package inspectcmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewSVIDCommand(e *cli.Env) *cobra.Command {
	list := cli.Query[api.WorkloadIdentity]{
		Use:   "list",
		Short: "List a node's SVIDs and trust bundles",
		Long: `List the trust bundles that a node gives its pods, and the SVIDs of the pods that have
asked for one.`,
		Example: "  clustermesh svid list --context east",
		Get:     (*api.Client).WorkloadIdentity,
		Print:   printWorkloadIdentity,
	}
	rotate := cli.Query[api.WorkloadIdentity]{
		Use:   "rotate-ca",
		Short: "Rotate the workload CA of a cluster without Kubernetes",
		Long: `Generate a new workload CA. Its root is published first, and it signs after half an SVID
lifetime. The old root stays trusted until its SVIDs have expired. With an upstream
issuer, request a new intermediate instead.

On Kubernetes, change the annotation causeway.io/rotate of the Secret
causeway-workload-ca instead.`,
		Example: "  clustermesh svid rotate-ca",
		Get:     (*api.Client).RotateWorkloadCA,
		Print:   printWorkloadIdentity,
	}
	return cli.ParentCommand("svid", "Inspect workload identity and rotate its CA", "  clustermesh svid list", list.Command(e), rotate.Command(e),
		newSVIDBundleCommand(e), newSVIDOIDCCommand(e))
}

func printWorkloadIdentity(p *render.Printer, w api.WorkloadIdentity) {
	p.Printf("Trust domain: %s\n", w.TrustDomain)
	if w.JWTIssuer != "" {
		p.Printf("JWT issuer:   %s\n", render.Printable(w.JWTIssuer))
	}
	if !w.CAExpires.IsZero() {
		p.Printf("CA expires:   %s\n", render.Timestamp(w.CAExpires))
	}
	if w.CARenewalError != "" {
		p.Printf("CA renewal:   %s\n", render.Printable(w.CARenewalError))
	}
	switch {
	case w.Rotating && w.NewCASignsFrom.IsZero():
		p.Printf("Rotation:     waiting to publish the new root in etcd\n")
	case w.Rotating:
		p.Printf("Rotation:     the new CA signs from %s\n", render.Timestamp(w.NewCASignsFrom))
	}
	if len(w.Bundles) > 0 {
		t := render.NewTable("TRUST DOMAIN", "ROOT", "EXPIRES")
		for _, b := range w.Bundles {
			for _, root := range b.Roots {
				t.Add(b.TrustDomain, root.SHA256[:min(len(root.SHA256), 16)], render.Timestamp(root.Expires))
			}
		}
		p.Printf("\n")
		p.Table(t)
	}
	printFederatedDomains(p, w.Federated)
	if len(w.SVIDs) > 0 {
		t := render.NewTable("POD", "SPIFFE ID", "EXPIRES", "ERROR")
		t.Optional("EXPIRES", "POD")
		for _, s := range w.SVIDs {
			t.Add(s.Pod, s.ID, p.Until(s.Expires), s.Error)
		}
		p.Printf("\n")
		p.Table(t)
	}
	for _, problem := range w.Problems {
		p.Printf("\n%s %s\n", p.Paint(render.Yellow, "Problem:"), render.Printable(problem))
	}
}
