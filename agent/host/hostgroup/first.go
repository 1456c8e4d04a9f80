package hostgroup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"causeway/agent"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/validate"
	"causeway/observe/api"
	"causeway/tunnel/underlay"
)

// asFirst returns the steps of a group's first host.
func (j *joiner) asFirst() (func(context.Context) error, error) {
	t, err := tokens.Parse(j.Token)
	switch {
	case err != nil:
		return nil, err
	case t.Hub != "":
		return nil, fmt.Errorf("the token works only through the hub %s: join with a token from %[1]s, "+
			"and then use this one with clustermesh connect --via %[1]s", t.Hub)
	case j.record != nil && !j.record.first():
		return nil, j.record.errMember()
	}
	return func(ctx context.Context) error {
		repeated := j.record != nil
		if !repeated {
			err = j.createGroup(ctx, t)
		} else if j.Config, err = agent.LoadConfig(configFile); err == nil {
			err = j.enrollSelf(ctx, j.Config.Node.Address) // Its certificate may have expired.
		}
		if err != nil {
			return err
		}
		return j.connect(ctx, t, repeated)
	}, nil
}

func (j *joiner) createGroup(ctx context.Context, t tokens.Token) error {
	id := rand.Text()[:12]
	cfg := &j.Config
	address, err := j.planGroup(ctx, t, id)
	if err != nil {
		return err
	}
	j.Print.Progress("creating the group %s at %s, with pod CIDRs %v and Service CIDRs %v",
		cfg.Cluster.Name, address, cfg.Cluster.PodCIDRs, cfg.Cluster.ServiceCIDRs)
	if err := j.begin(id, ""); err != nil {
		return err
	}
	listen := etcdAt(address.String())
	if cfg.Node.Interface != "" {
		listen = etcdAt("") + " --interface " + cfg.Node.Interface
	}
	args := fmt.Sprintf("--listen-client %s --cluster %s --node-credentials", listen, cfg.Cluster.Name)
	if err := j.record.write(kvstoreFile, fmt.Sprintf("%s%q\n", kvstoreArgs, args), 0o600); err != nil {
		return err
	}
	if err := j.enrollSelf(ctx, address); err != nil {
		return err
	}
	return j.configure()
}

// enrollSelf starts etcd, and gets this host's certificate from it.
func (j *joiner) enrollSelf(ctx context.Context, address netip.Addr) error {
	if err := start(ctx, j.services, j.record, kvstoreService); err != nil {
		return err
	}
	admin := api.NewClient(api.DefaultAdminSocket)
	defer admin.Close()
	own, err := admin.CreateJoinToken(ctx, api.JoinTokenRequest{Node: j.record.Node})
	if err != nil {
		return err
	}
	return enroll(ctx, &j.Config, own.Token, address, address)
}

// planGroup fills in settings that fit the token's cluster, and returns the
// host's address. It changes nothing.
func (j *joiner) planGroup(ctx context.Context, t tokens.Token, id string) (none netip.Addr, err error) {
	cfg := &j.Config
	hostname, _ := os.Hostname()
	cfg.Node.Name = cmp.Or(cfg.Node.Name, nameOf(hostname))
	cfg.Cluster.Name = cmp.Or(cfg.Cluster.Name, cfg.Node.Name)
	if err := validate.Name("node", cfg.Node.Name); err != nil {
		return none, fmt.Errorf("%w: choose one with --name", err)
	}
	if err := validate.Name("cluster", cfg.Cluster.Name); err != nil {
		return none, fmt.Errorf("%w: choose one with --group", err)
	}
	issuer, err := j.survey(ctx, t)
	if err != nil {
		return none, err
	}
	routes, err := underlay.ForeignRoutes()
	if err != nil {
		return none, err
	}
	if err := planCIDRs(&cfg.Cluster, id, issuer, routes, hasIPv6()); err != nil {
		return none, err
	}
	if overlap := hiddenRoute(issuer.Cluster.Ranges(), routes); overlap != "" && !issuer.Cluster.ByAddress() {
		j.Print.Progress("%s's CIDR %s, so it gets an alias here", t.Cluster, overlap)
	}
	j.introduced = issuer.Introduced
	cfg.Gossip.Mesh = t.Mesh
	if !issuer.Cluster.EncryptionMode().Covers(false) && cfg.Encryption.Mode == "" {
		cfg.Encryption.Mode = issuer.Cluster.EncryptionMode()
		j.Print.Warning("%s does not encrypt its traffic, so this group does not either", t.Cluster)
	}
	network := "udp4"
	toward := issuer.Endpoint
	if len(issuer.Nodes) > 0 && issuer.Nodes[0].Is6() {
		network = "udp6"
	}
	if proxy, err := url.Parse(cfg.Transit.Proxy); err == nil && proxy.Host != "" {
		toward = net.JoinHostPort(proxy.Hostname(), "1")
	}
	return chooseAddress(ctx, &cfg.Node, network, toward)
}

func hasIPv6() bool {
	disabled, _ := os.ReadFile("/proc/sys/net/ipv6/conf/default/disable_ipv6")
	return string(disabled) == "0\n"
}

func (j *joiner) survey(ctx context.Context, t tokens.Token) (peering.Issuer, error) {
	group := j.Config.Cluster.Name
	j.Print.Progress("contacting %s", t.Cluster)
	issuer, err := peering.SurveyIssuer(ctx, t, group, j.Config.Transit.LoadProxy())
	if unreachable, ok := errors.AsType[*preflight.NoPathError](err); ok {
		return issuer, fmt.Errorf("%w; %s", unreachable.Err, pathAdvice(t))
	}
	sameName := func(c identity.ClusterInfo) bool { return c.Name == group }
	if sameName(issuer.Cluster) {
		err = fmt.Errorf("the mesh already has a cluster named %s: choose another name with --group", group)
	} else if slices.ContainsFunc(issuer.Peers, sameName) {
		err = fmt.Errorf("the mesh already has a cluster or group named %s: choose another name with --group, "+
			"or add this host to that group with a token from \"clustermesh node token %s\" on its first host; "+
			"if the group is gone, run clustermesh disconnect %[1]s in %[3]s", group, j.Config.Node.Name, t.Cluster)
	}
	return issuer, err
}

func pathAdvice(t tokens.Token) string {
	if len(t.Transit) > 0 {
		return "allow TCP, and if possible UDP, from this host to " + strings.Join(t.Transit, " or ")
	}
	return fmt.Sprintf("%s exposes no transit port, which a host in another network needs: run "+
		"clustermesh upgrade --transit loadbalancer there, or set peering.transitEndpoints without Kubernetes, "+
		"and create a new token", t.Cluster)
}

// connect starts the agent and connects the group, unless it is connected.
func (j *joiner) connect(ctx context.Context, t tokens.Token, repeated bool) error {
	if err := j.record.openFirewall(ctx, j.Print); err != nil {
		return err
	}
	j.Print.Progress("starting the agent")
	if err := start(ctx, j.services, j.record, j.record.services()...); err != nil {
		return err
	}

	wasConnected := isConnected(ctx, t.Cluster)
	if repeated {
		j.introduced = j.earlierIntroductions(ctx, t)
	}
	missing := ""
	if wasConnected && j.Complete != nil {
		missing = strings.Join(j.missingPeers(ctx), ",")
	}
	if wasConnected && missing == "" {
		j.Print.Progress("already connected with %s, so the token and the options were not used", t.Cluster)
		return nil
	}

	admin := api.NewClient(api.DefaultAdminSocket)
	defer admin.Close()
	awaitHealthy(ctx) // Connect reports what matters to it.
	connected, err := j.useToken(ctx, admin, missing)
	if !connected && wasConnected { // The group may have been connected in isolation.
		j.Print.Progress("already connected with %s, which did not introduce %s: %v", t.Cluster, missing, err)
		return nil
	}
	if !connected {
		return err
	}

	j.record.Missing = j.missingPeers(ctx)
	if err != nil {
		j.Print.Warning("connected with %s, but not with all its peers: %v", t.Cluster, err)
	} else if len(j.record.Missing) > 0 {
		j.Print.Warning("connected with %s, but not with %s: follow the advice above, and repeat this join",
			t.Cluster, strings.Join(j.record.Missing, ", "))
	}
	for _, problem := range awaitHealthy(ctx) {
		j.Print.Warning("%s", problem)
	}
	return nil
}

func (j *joiner) useToken(ctx context.Context, admin *api.Client, missing string) (connected bool, err error) {
	if missing == "" {
		return j.Connect(ctx, admin)
	}

	return j.Complete(ctx, admin, missing)
}

// earlierIntroductions lists the clusters that a repeated join should reach. Only an unused token tells.
func (j *joiner) earlierIntroductions(ctx context.Context, t tokens.Token) []string {
	issuer, err := peering.SurveyIssuer(ctx, t, j.record.Group, j.Config.Transit.LoadProxy())
	if err != nil {
		return j.record.Missing
	}
	return issuer.Introduced
}

// missingPeers returns the introduced clusters that are not connected.
func (j *joiner) missingPeers(ctx context.Context) []string {
	peers, err := currentPeers(ctx)
	if err != nil || j.Isolated {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(j.introduced), func(name string) bool {
		return slices.ContainsFunc(peers, func(p api.Peer) bool { return p.Name == name })
	})
}
