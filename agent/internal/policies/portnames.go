package policies

import (
	"causeway/k8s/manifest"
	"causeway/observe/api"
	"causeway/policy"
	policymanifest "causeway/policy/manifest"
)

// checkPortNames rejects a policy that names a port whose number only a Service knows.
func (v view) checkPortNames(documents []policy.Document) error {
	for _, d := range documents {
		if !d.IsPolicy() {
			continue
		}

		parsed, _ := policymanifest.Parse(&d) // The request's parser has rejected an invalid one.
		for s := range withPrefix(v, v.Services, v.cluster+"/") {
			if err := manifest.CheckPortNames(parsed, s); err != nil {
				return api.Conflict("%w", err)
			}
		}
	}
	return nil
}
