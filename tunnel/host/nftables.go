package host

import (
	"fmt"

	"github.com/google/nftables"

	"causeway/tunnel/internal/namespace"
)

// openNftables returns a connection whose Flush applies its changes atomically in a network namespace.
func openNftables(space *namespace.Namespace, options ...nftables.ConnOption) (*nftables.Conn, error) {
	conn, err := nftables.New(append(options, nftables.WithNetNSFd(int(space.Handle)))...)
	if err != nil {
		return nil, fmt.Errorf("opening nftables: %w", err)
	}
	return conn, nil
}

func inetTable(name string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyINet, Name: name}
}

// addChain queues a chain and its rules, which all get the comment.
func addChain(conn *nftables.Conn, table *nftables.Table, c chain, comment []byte) *nftables.Chain {
	added := conn.AddChain(&nftables.Chain{Table: table, Name: c.name, Type: c.kind, Hooknum: c.hook, Priority: &c.priority})
	addRules(conn, added, c.rules, comment)
	return added
}

func addRules(conn *nftables.Conn, to *nftables.Chain, rules []rule, comment []byte) {
	for _, r := range rules {
		conn.AddRule(&nftables.Rule{Table: to.Table, Chain: to, Exprs: r, UserData: comment})
	}
}
