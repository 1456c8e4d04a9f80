package host

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
)

// transaction is an atomic batch of nftables changes. The library's batches
// cannot express masquerade with a port range: expr.Masq omits the flag without
// which the kernel ignores the range.
type transaction struct {
	messages []netlink.Message
	err      error
}

// add appends a message for the inet family (linux/netfilter/nf_tables.h).
func (t *transaction) add(kind int, flags netlink.HeaderFlags, attrs ...netlink.Attribute) {
	t.messages = append(t.messages, netlink.Message{
		Header: netlink.Header{
			Type:  netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | kind),
			Flags: netlink.Request | netlink.Acknowledge | flags,
		},
		Data: append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, t.encode(attrs...)...),
	})
}

func (t *transaction) encode(attrs ...netlink.Attribute) []byte {
	data, err := netlink.MarshalAttributes(attrs)
	t.err = errors.Join(t.err, err)
	return data
}

func text(kind uint16, s string) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: append([]byte(s), 0)}
}

func number(kind uint16, n uint32) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: binaryutil.BigEndian.PutUint32(n)}
}

func (t *transaction) nested(kind uint16, attrs ...netlink.Attribute) netlink.Attribute {
	return netlink.Attribute{Type: unix.NLA_F_NESTED | kind, Data: t.encode(attrs...)}
}

func (t *transaction) addTable(name string) {
	t.add(unix.NFT_MSG_NEWTABLE, netlink.Create, text(unix.NFTA_TABLE_NAME, name))
}

func (t *transaction) deleteTable(name string) {
	t.add(unix.NFT_MSG_DELTABLE, 0, text(unix.NFTA_TABLE_NAME, name))
}

func (t *transaction) addChain(table string, c chain) {
	t.add(unix.NFT_MSG_NEWCHAIN, netlink.Create,
		text(unix.NFTA_CHAIN_TABLE, table), text(unix.NFTA_CHAIN_NAME, c.name),
		text(unix.NFTA_CHAIN_TYPE, string(c.kind)),
		t.nested(unix.NFTA_CHAIN_HOOK, number(unix.NFTA_HOOK_HOOKNUM, uint32(*c.hook)),
			number(unix.NFTA_HOOK_PRIORITY, uint32(c.priority))))
}

func (t *transaction) addRule(table, chain string, r rule, comment []byte) {
	var exprs []netlink.Attribute
	for _, e := range r {
		exprs = append(exprs, netlink.Attribute{Type: unix.NLA_F_NESTED | unix.NFTA_LIST_ELEM, Data: t.expression(e)})
	}
	t.add(unix.NFT_MSG_NEWRULE, netlink.Create|netlink.Append,
		text(unix.NFTA_RULE_TABLE, table), text(unix.NFTA_RULE_CHAIN, chain),
		t.nested(unix.NFTA_RULE_EXPRESSIONS, exprs...),
		netlink.Attribute{Type: unix.NFTA_RULE_USERDATA, Data: comment})
}

func (t *transaction) expression(e expr.Any) []byte {
	if m, ok := e.(*expr.Masq); ok && m.ToPorts {
		return t.encode(text(unix.NFTA_EXPR_NAME, "masq"),
			t.nested(unix.NFTA_EXPR_DATA, number(unix.NFTA_MASQ_FLAGS, expr.NF_NAT_RANGE_PROTO_SPECIFIED),
				number(unix.NFTA_MASQ_REG_PROTO_MIN, m.RegProtoMin),
				number(unix.NFTA_MASQ_REG_PROTO_MAX, m.RegProtoMax)))
	}
	data, err := expr.Marshal(byte(nftables.TableFamilyINet), e)
	t.err = errors.Join(t.err, err)
	return data
}

// commit applies the batch in a network namespace.
func (t *transaction) commit(space *namespace.Namespace) error {
	conn, err := dialNetfilter(space)
	if err != nil {
		return err
	}
	defer conn.Close()
	return t.send(conn)
}

func dialNetfilter(space *namespace.Namespace) (*netlink.Conn, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: int(space.Handle)})
	if err != nil {
		return nil, fmt.Errorf("opening a netlink socket: %w", err)
	}
	return conn, nil
}

func (t *transaction) send(conn *netlink.Conn) error {
	if t.err != nil {
		return t.err
	}
	edge := func(kind netlink.HeaderType) netlink.Message {
		return netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request},
			Data:   []byte{0, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}
	}
	all := append([]netlink.Message{edge(unix.NFNL_MSG_BATCH_BEGIN)}, t.messages...)
	// The kernel takes the batch, and queues all acknowledgements, at once.
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			for _, option := range []int{unix.SO_SNDBUFFORCE, unix.SO_RCVBUFFORCE} {
				_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, max(1<<18, 2048*len(all))) // The default often suffices.
			}
		})
	}
	if _, err := conn.SendMessages(append(all, edge(unix.NFNL_MSG_BATCH_END))); err != nil {
		return err
	}
	for answered := 0; answered < len(t.messages); {
		answers, err := conn.Receive()
		if err != nil {
			return err
		}
		answered += len(answers)
	}
	return nil
}
