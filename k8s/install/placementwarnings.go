package install

import (
	"context"
	"path"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/kinds"
	"causeway/policy"
	policymanifest "causeway/policy/manifest"
)

// policyKinds returns the kinds of network policy that have rules.
func policyKinds() kinds.List {
	return kinds.For(kinds.Policy).Where(func(k kinds.Kind) bool { return k.Restricts })
}

// placementWarnings names the policies that select other clusters' pods by their zone
// or region, which those clusters no longer publish by default.
func (c *apiClient) placementWarnings(ctx context.Context, has *Options) []string {
	if !c.mayPredate(ctx, has, "0.6.0") {
		return nil
	}

	var names []string
	for _, k := range policyKinds() {
		for _, version := range k.Versions {
			objects, err := c.ListOptional(ctx, path.Join(k.Group, version), k.Name, 0)
			if err != nil {
				return []string{"cannot tell which policies select pods by zone or region: " + err.Error()}
			}

			for _, o := range objects {
				if selectsRemotePlacement(has.ClusterName, &o) {
					names = append(names, k.Name+" "+path.Join(o.GetNamespace(), o.GetName()))
				}
			}
		}
	}
	if len(names) == 0 {
		return nil
	}

	slices.Sort(names)
	names = slices.Compact(names) // A kind may be served in several versions.
	return []string{"from 0.6.0 on, a cluster publishes its pods' zone and region only while one of its own policies " +
		"uses them. These policies select other clusters' pods by them, and will deny all zones: " + nameSome(names) +
		". Select by another label before you upgrade those clusters"}
}

func selectsRemotePlacement(cluster string, o *unstructured.Unstructured) bool {
	text, err := o.MarshalJSON()
	if err != nil {
		return false
	}
	d, err := policymanifest.Read(cluster, text)
	if err != nil {
		return false
	}

	p, _ := policymanifest.Parse(&d) // The valid rules of an invalid policy are enforced too.
	return p.RemoteLabel(cluster, policy.IsPlacement) != ""
}
