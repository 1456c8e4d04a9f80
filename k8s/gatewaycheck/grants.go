package gatewaycheck

import (
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

var granteeGroups = map[string]gatewayv1.Group{
	routing.KindIngress: networkingv1.GroupName, routing.KindEnvoyConfig: envoyconfig.Group,
	routepolicy.Kind: routepolicy.Group,
}

// missingGrants returns one ReferenceGrant for each target and grantee. None then
// permits more than is used, or replaces one from an earlier check.
func (c *check) missingGrants(out outcome) (all []gatewayv1.ReferenceGrant) {
	grants := map[routing.ID]gatewayv1.ReferenceGrantSpec{}
	for _, r := range out.translator.Ungranted() {
		group, checked := granteeGroups[r.From.Kind]
		if slices.Contains(gatewayKinds, r.From.Kind) {
			group = gatewayv1.GroupName
			checked = true
		}
		if !checked || !c.reports(r.From.Namespace) {
			continue
		}
		name := strings.ToLower(strings.Join([]string{r.From.Namespace, r.From.Kind, r.To.Kind, r.To.Name}, "."))
		grants[routing.ID{Namespace: r.To.Namespace, Name: name}] = gatewayv1.ReferenceGrantSpec{
			From: []gatewayv1.ReferenceGrantFrom{{
				Group: group, Kind: gatewayv1.Kind(r.From.Kind), Namespace: gatewayv1.Namespace(r.From.Namespace),
			}},
			To: []gatewayv1.ReferenceGrantTo{{
				Group: gatewayv1.Group(r.ToGroup), Kind: gatewayv1.Kind(r.To.Kind), Name: new(gatewayv1.ObjectName(r.To.Name)),
			}},
		}
	}
	for _, id := range slices.SortedFunc(maps.Keys(grants), compareIDs) {
		all = append(all, gatewayv1.ReferenceGrant{
			// Older CRDs lack v1.
			APIVersion: gatewayv1.GroupName + "/v1beta1", Kind: "ReferenceGrant",
			Namespace: id.Namespace, Name: id.Name, Spec: grants[id],
		})
	}
	return all
}
