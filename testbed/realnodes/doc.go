// Package realnodes tests Causeway on clusters that kubeadm built, with only the
// interfaces that a user has. It imports none of the product, so it compiles in
// seconds and can test any binary. See docs/develop/testbed.md#real-nodes.
package realnodes
