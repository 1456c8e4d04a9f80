//go:build linux

package etcd

// A Roster lists the servers of an etcd cluster whose membership a controller
// changes. It must include every server that may hold the data.
type Roster struct {
	// Members and Token replace MembersConfig.Initial and MembersConfig.Token.
	Members map[string]string
	Token   string
	// Survivor names the member that continues alone with its data, because most
	// members are lost for good. It is usually empty.
	Survivor string
}
