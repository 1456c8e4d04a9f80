package options

import (
	"fmt"

	"causeway/identity"
	"causeway/observe/api"
)

// validateRouting rejects hybrid routing where it would have no effect. It never
// implies a weaker encryption mode: the user must ask for that.
func validateRouting(o *Options) error {
	switch err := o.Routing.Check(); {
	case err != nil:
		return fmt.Errorf("--routing: %w", err)
	case o.Routing != api.RoutingHybrid:
	case o.Mode == ModeChained:
		return fmt.Errorf("--routing hybrid is not supported with --mode %s, "+
			"because the primary CNI plugin routes within the cluster: configure it there", ModeChained)
	case o.Encryption == identity.EncryptAll:
		return fmt.Errorf("--routing hybrid sends pod traffic within the cluster unencrypted, which --encryption %s "+
			"forbids: use --encryption %s or --routing tunnel", identity.EncryptAll, identity.EncryptInterCluster)
	}
	return nil
}
