package rpc

// The methods of the service Local. A request is one JSON value, and a response
// is any number of them.
//
// Calls that are not about peers use the node API (identity/nodeapi). The types
// are in peering's localapi.go and in package nodepoll.
const (
	// A CA holder calls these on an agent.
	MethodDescribe    = "describe"     // null → Description
	MethodNetworks    = "networks"     // NetworksCall or null → []Network…
	MethodKnown       = "known"        // peer → endpoints
	MethodVerify      = "verify"       // verifyCall → Check…
	MethodReport      = "report"       // peer → nodeReport
	MethodPolicy      = "policy"       // policyCall → answer
	MethodForgotten   = "forgotten"    // peer
	MethodAdopt       = "adopt"        // keys → gossip.Ring
	MethodRingApplied = "ring-applied" // keys
	MethodMembers     = "members"      // null → name of a live node…

	// Any node may call this one too.
	MethodIntents = "intents" // whether to ask the other nodes too → peerstore.StoredIntent…

	// An agent calls these on a CA holder, which trusts only the peer itself.
	MethodCheck    = "check"    // peer
	MethodRelocate = "relocate" // peer
	MethodSettle   = "settle"   // peer
	MethodAttached = "attached" // []netip.Prefix
	MethodRenew    = "renew"    // peer
	MethodRestore  = "restore"  // restoreCall → whether its intent is accepted
	MethodSign     = "sign"     // signCall → certificate

	// A node may write the gossip keys in etcd, so these give it no more power.
	MethodChangeKeys = "change-keys" // gossip.KeyChange
	MethodRepairKeys = "repair-keys" // peer
)
