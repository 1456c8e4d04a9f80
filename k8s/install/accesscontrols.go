package install

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"

	"causeway/gateway"
	"causeway/internal/routing"
	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/objects"
)

// translate runs this version's translator on the cluster's objects of some kinds and,
// if there are any, on the Services that those may refer to.
func (c *apiClient) translate(ctx context.Context, has Options, kinds ...string) (*gateway.Translator, error) {
	reader, err := objects.NewReader(c.Config)
	if err != nil {
		return nil, err
	}

	translator, found := gateway.New(gateway.Config{Chained: has.Mode == ModeChained}), false
	for _, kind := range slices.Concat(kinds, []string{routing.KindService, "ServiceImport"}) {
		if kind == routing.KindService && !found {
			break
		}
		all, err := reader.List(ctx, kind, "", "")
		if err != nil {
			return nil, err
		}
		for _, o := range all {
			translator.Put(o)
			found = true
		}
	}

	translator.Flush(time.Time{})
	return translator, nil
}

// restrictions returns the Service ports that have an access control. It reads no
// Secrets: a control without its Secret restricts the same ports.
func (c *apiClient) restrictions(ctx context.Context, has Options) ([]gateway.Restriction, error) {
	translator, err := c.translate(ctx, has, routing.KindRoutePolicy, routing.KindHTTPRoute, routing.KindGRPCRoute,
		routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig)
	if err != nil {
		return nil, fmt.Errorf("the API server %s: looking for Services with an access control: %w", c.Host, err)
	}
	return translator.Restrictions(), nil
}

func describeRestrictions(all []gateway.Restriction) string {
	var names []string
	for _, r := range all {
		for _, by := range r.By {
			names = append(names, fmt.Sprintf("%s port %s (%s)", r.Service, r.Port, by))
		}
	}
	slices.Sort(names)
	return nameSome(slices.Compact(names))
}

// nameSome joins as many names as fit in a message.
func nameSome(names []string) string {
	const maxNamed = 20
	if len(names) > maxNamed {
		names = append(names[:maxNamed], fmt.Sprintf("and %d more", len(names)-maxNamed))
	}
	return strings.Join(names, ", ")
}

// checkGatewayRemoval rejects a change that would open restricted Services.
func (c *apiClient) checkGatewayRemoval(ctx context.Context, has, o Options) error {
	if !has.Gateway.Enabled || o.Gateway.Enabled {
		return nil
	}
	all, err := c.restrictions(ctx, has)
	if err != nil || len(all) == 0 {
		return err
	}
	return fmt.Errorf("without the gateway, these Services would lose their access controls and admit every client: "+
		"%s: delete those objects first, or keep the gateway", describeRestrictions(all))
}

// sharingWarnings names the traffic from other clusters that stops once agents
// publish access controls and their settings. Helm records no version, so each of its
// upgrades warns.
func (c *apiClient) sharingWarnings(ctx context.Context, has *Options) []string {
	if has == nil || !has.Gateway.Enabled {
		return nil
	}
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c, has.Namespace, AgentName)
	if err == nil && !version.After("0.6.0-0", agents.Annotations[annotationInstaller]) {
		return nil
	}
	all, err := c.restrictions(ctx, *has)
	if err != nil {
		return []string{"cannot tell whether other clusters will lose access to restricted Services: " + err.Error()}
	}
	all = slices.DeleteFunc(all, func(r gateway.Restriction) bool { return !r.Shared })
	if len(all) == 0 {
		return nil
	}
	return []string{"other clusters stop using this cluster's backends of these Services unless they have the same " +
		"kinds of access control, and from 0.6.0 on the same or stricter settings: " + describeRestrictions(all) +
		". Clusters before 0.5.0 lose all ports of these Services. Upgrade the clients' clusters first, and apply " +
		"the controls there"}
}
