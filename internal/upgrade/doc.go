// Package upgrade converts what earlier releases have stored into today's formats.
//
// Every later release must open the data of every earlier one: etcd's keys, an agent's
// state directory, backups and install options. This is the only package that knows
// their old forms, apart from the entries of pinned BPF maps, which datapath converts.
//
// Each migration is a function from old bytes to new ones. It does no I/O, and returns
// current data unchanged. The owner of the data calls it before decoding, so that it
// runs at startup and on a restore alike, and the owner's next write stores the result.
//
// A migration declares the fields that it reads and writes itself, so a later change
// of a format needs a further migration instead of an edit to this one. testdata has
// what each release really wrote. docs/develop/formats.md specifies the formats.
package upgrade
