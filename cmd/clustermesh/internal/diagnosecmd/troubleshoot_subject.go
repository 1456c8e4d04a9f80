package diagnosecmd

import (
	"context"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

type subjectKind int

const (
	// subjectPeer is a peer, all peers, or a Service that has only a name.
	subjectPeer subjectKind = iota
	subjectService
	subjectGateway
	subjectPod
)

// A subject is what troubleshoot diagnoses.
type subject struct {
	kind subjectKind
	name lb.Name
}

// objectKinds has kubectl's names for the kinds other than Service.
var objectKinds = map[string]subjectKind{
	"gateway": subjectGateway, "gateways": subjectGateway, "pod": subjectPod, "pods": subjectPod, "po": subjectPod,
}

// parseSubject parses troubleshoot's argument, with the values of -n and --from.
func parseSubject(text, namespace, from string) (subject, error) {
	word, rest, qualified := strings.Cut(text, "/")
	kind, isObject := objectKinds[word]
	isObject = isObject && qualified
	switch {
	case from != "" && (isObject || text == ""):
		return subject{}, cli.UsageError("--from requires a service: " +
			"clustermesh troubleshoot service/NAMESPACE/NAME --from pod/NAMESPACE/NAME")
	case namespace != "" && text == "":
		return subject{}, cli.UsageError("-n requires the name of a Service, gateway/NAME or pod/NAME")
	case isObject && namespace != "" && !strings.Contains(rest, "/"):
		return subject{kind, lb.Name{Namespace: namespace, Name: rest}}, nil
	case isObject:
		return subject{kind, nameIn(rest)}, nil
	case namespace == "" && from == "" && !strings.ContainsAny(text, "/."):
		return subject{subjectPeer, lb.Name{Name: text}}, nil
	}

	ref, err := cli.ParseService(text, namespace)
	return subject{subjectService, ref.OrDefault()}, err
}

func (ts troubleshooter) troubleshootSubject(cmd *cobra.Command, c *api.Client, s subject, from string, f render.Format) error {
	if s.kind == subjectPeer && s.name.Name != "" {
		s = serviceUnlessPeer(cmd.Context(), c, s)
	}

	switch s.kind {
	case subjectService:
		return ts.troubleshootService(cmd, c, s.name, from, f)
	case subjectGateway:
		return ts.troubleshootGateway(cmd, c, s.name, f)
	case subjectPod:
		return ts.troubleshootPod(cmd, s.name, f)
	}
	return ts.troubleshoot(cmd, c, s.name.Name, f)
}

// serviceUnlessPeer takes a plain name for a Service if there is one, and no such
// peer. After an error it stays a peer, whose check then reports that error.
func serviceUnlessPeer(ctx context.Context, c *api.Client, s subject) subject {
	peers, err := c.Peers(ctx)
	if err != nil || slices.ContainsFunc(peers, func(p api.Peer) bool { return p.Name == s.name.Name }) {
		return s
	}

	// A Service in another namespace counts too: the error then names it.
	ref := cli.ServiceRef{Name: s.name}
	services, _ := c.ForService(ref.Query()).Services(ctx)
	if slices.ContainsFunc(services, func(service api.Service) bool { return ref.Matches(service.ShownName()) }) {
		return subject{subjectService, ref.OrDefault()}
	}
	return s
}
