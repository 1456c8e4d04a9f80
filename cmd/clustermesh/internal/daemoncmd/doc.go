// Package daemoncmd implements the commands that run on nodes: the agent and its
// companions, the controller, the CNI plugin, and etcd with its backups.
package daemoncmd
