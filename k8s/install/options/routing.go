package options

import (
	"fmt"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/observe/api"
)

// validateRouting rejects hybrid routing where it would have no effect. It never
// implies a weaker encryption mode: the user must ask for that.
func validateRouting(o *Options) error {
	switch err := o.Routing.Check(); {
	case err != nil:
		return fmt.Errorf("%s: %w", helmvalues.Name("routing"), err)
	case o.Routing != api.RoutingHybrid:
	case o.Mode == ModeChained:
		return fmt.Errorf("%s is not supported with %s, because the primary CNI plugin routes within the cluster: "+
			"configure it there", helmvalues.Setting("routing", "hybrid"), helmvalues.Setting("mode", ModeChained))
	case o.Encryption == identity.EncryptAll:
		return fmt.Errorf("%s sends pod traffic within the cluster unencrypted, which %s forbids: use %s or %s",
			helmvalues.Setting("routing", "hybrid"), helmvalues.Setting("encryption", identity.EncryptAll),
			helmvalues.Setting("encryption", identity.EncryptInterCluster), helmvalues.Setting("routing", "tunnel"))
	}
	return nil
}
