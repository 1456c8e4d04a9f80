// Package accesscontrols finds the Services that routes and policies restrict, so that no change
// of an installation opens or closes them unnoticed.
package accesscontrols

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/internal/phrase"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

var (
	// ServiceKinds are the kinds that can restrict a Service in every installation.
	ServiceKinds = []string{routing.KindRoutePolicy, routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig}
	// RouteKinds can do so with the gateway.
	RouteKinds = []string{routing.KindHTTPRoute, routing.KindGRPCRoute}
)

// Find returns the Service ports to which some kinds give an access control. It reads no
// Secrets: a control without its Secret restricts the same ports.
func Find(ctx context.Context, api *kube.Client, has options.Options, kinds []string) ([]gateway.Restriction, error) {
	reader, err := objects.NewReader(api.Config)
	if err != nil {
		return nil, err
	}

	translator := gateway.New(gateway.Config{Chained: has.Mode == options.ModeChained})
	found := false
	for _, kind := range slices.Concat(kinds, []string{routing.KindService, "ServiceImport"}) {
		if kind == routing.KindService && !found {
			break // Nothing refers to a Service.
		}
		all, err := reader.List(ctx, kind, "", "")
		if err != nil {
			return nil, fmt.Errorf("the API server %s: looking for Services with an access control: %w", api.Host, err)
		}
		for _, o := range all {
			translator.Put(o)
			found = true
		}
	}

	translator.Flush(time.Time{})
	return translator.Restrictions(), nil
}

// Describe names the restricted ports, each with the object that restricts it.
func Describe(all []gateway.Restriction) string {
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
	return strings.Join(phrase.Shorten(names, maxNamed, "and %d more"), ", ")
}

// CheckGatewayRemoval rejects a change that would open the Services that mesh routes restrict.
func CheckGatewayRemoval(ctx context.Context, api *kube.Client, has, o options.Options) error {
	if !has.Gateway.Enabled || o.Gateway.Enabled {
		return nil
	}
	all, err := Find(ctx, api, has, slices.Concat(ServiceKinds, RouteKinds))
	if err != nil {
		return err
	}

	all = slices.DeleteFunc(all, func(r gateway.Restriction) bool {
		return !slices.ContainsFunc(r.By, func(by routing.ID) bool { return slices.Contains(RouteKinds, by.Kind) })
	})
	if len(all) == 0 {
		return nil
	}
	return fmt.Errorf("without the gateway, these Services would lose the access controls of their routes: "+
		"%s: delete those routes first, or keep the gateway", Describe(all))
}
