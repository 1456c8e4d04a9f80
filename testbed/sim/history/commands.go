package history

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"causeway/internal/scope"
	"causeway/lb"
	"causeway/observe/api"
)

var errNotHere = errors.New("the step does not apply here")

func setPolicy(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) (err error) {
	namespace := args[0]
	action := args[1]
	switch {
	case n.cluster.kubernetes:
		err = errNotHere
	case action == "delete":
		_, err = c.DeletePolicy(ctx, namespace+"/web")
	default:
		_, err = c.ApplyPolicies(ctx, api.PolicyFile{Manifests: policyManifest(namespace, action == "allow")})
	}

	if err == nil {
		n.decide(Fact{Policy, namespace}, OpenIf(action != "deny"))
	}
	return err
}

func setControl(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) (err error) {
	namespace := args[0]
	on := args[1] == "on"
	if on {
		_, err = c.ApplyGatewayObjects(ctx, controlManifest(namespace), namespace)
	} else {
		_, err = c.DeleteGatewayObject(ctx, "routepolicy/web", namespace)
	}

	if err == nil {
		n.decide(Fact{Control, namespace}, OpenIf(!on))
	}
	return err
}

func applyOther(ctx context.Context, _ *player, _ *nodeModel, c *api.Client, _ []string) error {
	_, err := c.ApplyGatewayObjects(ctx, []byte(otherManifest), "default")
	return err
}

// applyControlsOn applies every gateway object in one command, because a cluster that has
// lost some takes no other change. It then deletes the controls that were not wanted.
func (p *player) applyControlsOn(n *nodeModel) error {
	client := p.world.Client(n.Node)
	manifests := otherManifest
	for _, namespace := range Namespaces {
		manifests += "\n---\n" + string(controlManifest(namespace))
	}
	if _, err := client.ApplyGatewayObjects(p.ctx, []byte(manifests), ""); err != nil {
		return err
	}

	for _, namespace := range Namespaces {
		fact := Fact{Control, namespace}
		wanted := slices.Contains(n.cluster.allowed(fact, n.memory), Closed)
		n.decide(fact, Closed)
		if wanted {
			continue
		}
		if err := setControl(p.ctx, p, n, client, []string{namespace, "off"}); err != nil {
			return err
		}
	}
	return nil
}

func setDrain(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) error {
	_, err := c.DrainCluster(ctx, n.Cluster, args[0] == "on")
	if err == nil {
		n.decide(Fact{Kind: Drain}, OpenIf(args[0] == "off"))
	}
	return err
}

func setConsent(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) error {
	err := c.AcceptPolicies(ctx, args[0], args[1] == "on")
	if err == nil {
		n.decide(Fact{Consent, args[0]}, OpenIf(args[1] == "on"))
	}
	return err
}

func setScope(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) error {
	named := func(name string) scope.Namespaces {
		switch name {
		case "all":
			return scope.Namespaces{}
		case "none":
			return scope.None()
		}
		only, _ := scope.Only(name) // The names are constants.
		return only
	}

	to := scope.Scope{Export: named(args[1]), Import: named(args[2])}
	_, err := c.ChangeScope(ctx, args[0], api.SetScopeRequest{Scope: to})
	if err == nil {
		n.decide(Fact{Export, args[0]}, NamespaceBits(to.Export.Has))
		n.decide(Fact{Import, args[0]}, NamespaceBits(to.Import.Has))
	}
	return err
}

func disconnect(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) error {
	_, err := c.Disconnect(ctx, args[0], false)
	if err == nil {
		n.decide(Fact{Link, args[0]}, Closed)
	}
	return err
}

func connect(ctx context.Context, p *player, n *nodeModel, c *api.Client, args []string) error {
	peer := p.clusters[args[0]]
	i := slices.IndexFunc(peer.nodes, (*nodeModel).connected)
	if i < 0 {
		return errNotHere
	}

	// Even a connect that fails has asked for the link.
	n.cluster.permit(Fact{Link, args[0]}, Open)
	peer.permit(Fact{Link, n.Cluster}, Open)
	return Connect(ctx, c, p.world.Client(peer.nodes[i].Node))
}

// Connect connects two clusters, and introduces neither to the other's peers.
func Connect(ctx context.Context, joiner, issuer *api.Client) error {
	token, err := issuer.CreateToken(ctx, api.TokenRequest{})
	if err != nil {
		return err
	}
	for _, err := range joiner.Connect(ctx, api.ConnectRequest{Token: token.Text}) {
		if err != nil {
			return err
		}
	}
	return nil
}

// editPeer changes a peer's record and intent in ways that must not affect the facts.
func editPeer(ctx context.Context, _ *player, _ *nodeModel, c *api.Client, args []string) error {
	if args[1] == "labels" {
		return c.SetPeerLabels(ctx, args[0], map[string]string{"tier": "gold"})
	}
	return c.SetRelay(ctx, args[0], api.RelayRequest{})
}

func setService(ctx context.Context, _ *player, n *nodeModel, c *api.Client, args []string) (err error) {
	namespace := args[0]
	boundary := OpenIf(args[1] != "bounded")
	if args[1] == "delete" {
		err = c.DeleteService(ctx, namespace, "web")
	} else {
		_, err = c.ApplyServices(ctx, serviceManifest(n.Cluster, namespace, boundary))
	}

	if err == nil {
		n.cluster.services[namespace] = boundary
		n.cluster.deleted[namespace] = args[1] == "delete"
		n.decide(Fact{Boundary, namespace}, boundary)
	}
	return err
}

func setPod(_ context.Context, p *player, n *nodeModel, _ *api.Client, args []string) error {
	if !p.world.SetExtraPod(n.Node, args[0], args[1] == "on") {
		return errNotHere
	}
	n.extra[args[0]] = args[1] == "on"
	return nil
}

func replacePods(_ context.Context, p *player, n *nodeModel, _ *api.Client, _ []string) error {
	p.world.ReplacePods(n.Node)
	return nil
}

// backup is a cluster's last backup, and what it must have.
type backup struct {
	*api.Backup
	known knowledge
}

func backUp(ctx context.Context, p *player, n *nodeModel, c *api.Client, _ []string) error {
	b, err := c.Backup(ctx)
	if err == nil {
		p.backups[n.Cluster] = &backup{b, n.cluster.etcd.stored}
	}
	return err
}

// restore asks for nothing, unless it overwrites. Even then, peers get no more access.
func restore(ctx context.Context, p *player, n *nodeModel, c *api.Client, args []string) error {
	b := p.backups[n.Cluster]
	overwrite := args[0] == "overwrite"
	if b == nil {
		return errNotHere
	}

	for fact := range n.cluster.decided {
		asked := fact.Kind == Policy || fact.Kind == Control || fact.Kind == Boundary
		if !overwrite || !asked || n.cluster.kubernetes {
			continue
		}
		for _, value := range n.cluster.allowed(fact, b.known) {
			n.cluster.permit(fact, value)
		}
	}

	_, err := c.Restore(ctx, b.Backup, overwrite)
	return err
}

func serviceManifest(cluster, namespace string, boundary Value) []byte {
	annotations := lb.AnnotationGlobal + `: "true"`
	if boundary == Closed {
		annotations += fmt.Sprintf(`, %s: "cluster=%s"`, lb.AnnotationOnlyClusters, cluster)
	}
	return fmt.Appendf(nil, `{apiVersion: v1, kind: Service, metadata: {name: web, namespace: %s, annotations: {%s}},
  spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, namespace, annotations)
}

func policyManifest(namespace string, allow bool) []byte {
	rules := "[]"
	if allow {
		rules = "[{}]"
	}
	return fmt.Appendf(nil, `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web, namespace: %s},
  spec: {podSelector: {}, policyTypes: [Ingress], ingress: %s}}`, namespace, rules)
}

// controlManifest closes a Service with a password in one namespace, which needs a
// Secret, and with source ranges in the other.
func controlManifest(namespace string) []byte {
	const routePolicy = `{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: web, namespace: %s},
  spec: {targetRefs: [{kind: Service, name: web}], %s}}`
	if namespace == "shop" {
		return fmt.Appendf(nil, routePolicy, namespace, "sourceRanges: {allow: [192.0.2.0/24]}")
	}

	const secret = `
---
{apiVersion: v1, kind: Secret, metadata: {name: users, namespace: %[1]s}, type: example.com/htpasswd,
  data: {.htpasswd: YWxpY2U6e1NIQX01ZW42RzZNZXpScm9UM1hLcWtkUE9tWS9CZlE9}}`
	return fmt.Appendf(nil, routePolicy+secret, namespace, "basicAuth: {secretRef: {name: users}}")
}

const otherManifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: other}}"
