package gossip

// announcesHPKE is sent in every node's facts. If one node of its cluster lacks it, 0.6.0
// falls back to a way of sealing entries that this release cannot open.
const announcesHPKE = true
