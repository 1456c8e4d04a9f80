package native

// helloCountFor06 is the Count of a hello. Without it, 0.6.0 sends the node neither probes for
// its pods' IPs nor native packets for node ports.
const helloCountFor06 = 1
