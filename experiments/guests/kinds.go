package guests

import "time"

// Seconds is a time or a duration by a guest's own clock, which stops while the guest is
// paused.
type Seconds float64

// Duration converts s.
func (s Seconds) Duration() time.Duration { return time.Duration(float64(s) * float64(time.Second)) }

// Ready reports that the guest has set its addresses and begins its work.
type Ready struct {
	Guest  string
	Uptime Seconds
	Kernel string
	Role   string
	Count  int // number of guests in the cluster
}

// Tick is the heartbeat of a guest.
type Tick struct {
	N      uint64  // number of the heartbeat, from 1
	Uptime Seconds // monotonic clock, which does not jump after a pause or a restart
	Wall   Seconds // real-time clock since 1970, which is late after a pause or a restart until it is set
}

// MPIStart reports the start of the MPI program. Its rank 0 prints this line, MPIIter and MPIDone.
type MPIStart struct {
	Side, Iterations, Ranks int
	Uptime                  Seconds
}

// MPIIter reports the progress of the MPI program.
type MPIIter struct {
	Iteration int
	Residual  string // exact, hexadecimal floating point
	Checksum  string // checksum of the grid after this iteration
	Uptime    Seconds
}

// MPIDone is the result of the MPI program.
type MPIDone struct {
	Side, Iterations, Ranks int
	Residual                string
	Checksum                string // does not depend on Ranks
	Seconds                 Seconds
}

// MPIExit is the exit status of the MPI launcher.
type MPIExit struct{ Status int }

// CanaryStart reports that the canary knows all its peers and begins to send.
type CanaryStart struct {
	Me     string
	Peers  int
	Uptime Seconds
}

// CanaryStatus holds the canary's counters so far, for all peers together.
type CanaryStatus struct {
	Me    string
	Phase string // greet, send, settle or report

	Sent, Received uint64
	Missing        uint64 // datagrams that have not arrived yet, although later ones have
	Doubled        uint64
	Reordered      uint64
	Corrupt        uint64
	Gap            Seconds // longest time between two arrivals from one peer
}

// CanaryKernel holds counters of the guest's own kernel. If a datagram is lost, they show whether
// the guest's kernel has dropped it or the network.
type CanaryKernel struct {
	Me string

	UDPInErrors      uint64 // all UDP receive errors, including the next two
	UDPReceiveBuffer uint64 // dropped because the socket buffer was full
	UDPChecksum      uint64 // damaged on the network
	UDPSendBuffer    uint64 // not sent because the queue was full; the canary sends them again
	TCPTimeouts      uint64 // retransmission time-outs of all connections (TCPTimeouts in /proc/net/netstat)
	TCPRetransmits   uint64 // retransmitted segments
	TCPResets        uint64 // resets of established connections
	Broken           uint64 // connections of the canary that broke
	DeviceRxDropped  uint64 // frames of any protocol; after a restart, this includes QEMU's RARP announcements for peers
	DeviceTxDropped  uint64
	DeviceErrors     uint64
	Refused          uint64 // attempts to send that had to be repeated
	Slipped          uint64 // datagrams that were skipped and got no number, because the guest had to wait for a processor
}

// CanaryFinal holds the final counters of one direction between two guests on one wire.
type CanaryFinal struct {
	Me, From string // receiver and sender
	Wire     string // udp, eth or tcp

	Sent      uint64 // as reported by the sender at the end
	Received  uint64 // without duplicates
	Lost      int64  // Sent - Received
	Doubled   uint64
	Reordered uint64
	Gap       Seconds // longest time between two arrivals
}

// CanaryEnd follows a guest's CanaryFinal lines.
type CanaryEnd struct {
	Me      string
	Peers   int
	Wires   int    // number of wires to each peer
	Corrupt uint64 // datagrams with wrong content
}

// DirtyStart reports that the program has filled its memory and begins to rewrite it.
type DirtyStart struct {
	Pages   uint64 // number of pages of 4 KiB that it rewrites
	Ballast uint64 // number of further pages that it only checks
	Threads int
	Rate    float64 // MiB per second; 0 means as fast as possible
	Address uint64  // virtual address of the first page
	Uptime  Seconds
}

// Dirty is a report of the program that rewrites memory. The rate and the gap of a DIRTY line are
// about the time since the last line, those of DIRTY-END about the whole run.
type Dirty struct {
	Pages      uint64
	Generation uint64  // how often all pages have been rewritten
	Written    uint64  // number of page writes so far
	Rate       float64 // MiB per second
	Gap        Seconds // longest stall of a thread
	Bad        uint64  // pages found so far that differ from what was written last
	Records    uint64  // records written to the disk so far, all of them durable
	BadRecords uint64
	Uptime     Seconds
	Ended      bool // the line is DIRTY-END
}

// DirtyBad reports one page that differs from what was written last.
type DirtyBad struct {
	Page, Generation           uint64 // expected page number and generation
	Fault                      string // stale, early, misplaced or torn
	FoundPage, FoundGeneration uint64 // page number and generation found in the page
}

// DirtyExit is the program's exit status. It is 0 even if the program has found bad pages. 137 means
// that the guest had too little memory.
type DirtyExit struct{ Status int }

func decodeDirty(v *values, ended bool) any {
	return Dirty{Pages: v.count("pages"), Generation: v.count("generation"), Written: v.count("written"),
		Rate: v.number("rate"), Gap: v.seconds("gap"), Bad: v.count("bad"),
		Records: v.count("records"), BadRecords: v.count("bad-records"), Uptime: v.seconds("uptime"), Ended: ended}
}

// SecretStart reports that a guest has its secret in memory. Status is the exit status of
// fermata-guest, which registered the secret, or -1 if it was not run.
type SecretStart struct {
	Bytes  uint64
	Status int
	Uptime Seconds
}

// SecretState reports the state of the secret: whole, zero or torn.
type SecretState struct {
	State  string
	Uptime Seconds
}

// Restarted reports that fermata-guest has detected a restart. Told is the line of JSON that it
// printed.
type Restarted struct{ Told string }

// HPCCStart reports the start of HPC Challenge.
type HPCCStart struct {
	N, Ranks int
	Uptime   Seconds
}

// HPCC reports which part of HPC Challenge is running.
type HPCC struct {
	Section string // empty before the first part
	Uptime  Seconds
}

// HPCCDone holds the results of HPC Challenge.
type HPCCDone struct {
	Status             int  // exit status of the launcher
	Success            bool // HPC Challenge reports success
	N                  int
	HPLSeconds         Seconds
	HPLPassed          int // number of problems whose residual check passed
	HPLFailed          int
	PTRANSResidual     float64 // residual of the parallel matrix transpose; 0 if exact
	RandomAccessErrors uint64
	FFTError           float64 // largest error, in units of rounding
}

// TallyStart reports that the program that writes to Redis has found the master.
type TallyStart struct {
	N      uint64 // number of steps in Redis
	Keys   uint64
	Uptime Seconds
}

// Tally is a report of the program that writes to the replicated Redis.
type Tally struct {
	N          uint64 // number of steps so far
	Bad        uint64 // wrong replies and keys
	Reconnects uint64 // broken connections to Redis
	Failovers  uint64 // how often a replica became the master
	Syncs      uint64 // full copies from a master to a replica
	Scans      uint64 // comparisons of all keys on both guests
	Lone       uint64 // steps that no replica has confirmed
	Master     string
	Replicas   int // number of replicas that have the last step
	Uptime     Seconds
}

// TallyBad reports one wrong reply or key. Only the first 16 are reported.
type TallyBad struct {
	What, Host string
	Want       uint64 // expected step
	Got        string
}

// Churn is the result of "churn mix".
type Churn struct {
	Bytes uint64  // read and written
	P99   Seconds // latency of a request
}

// Flow is one measurement of a TCP connection from guest 1 to guest 2.
type Flow struct {
	BytesPerS float64
	RoundTrip Seconds // mean
}

// decoders holds the function that decodes the body of each known kind of line.
var decoders = map[string]func(*values) any{
	"READY": func(v *values) any {
		return Ready{Guest: v.text("guest"), Uptime: v.seconds("uptime"), Kernel: v.text("kernel"),
			Role: v.text("role"), Count: v.integer("count")}
	},
	"TICK": func(v *values) any {
		return Tick{N: v.count("n"), Uptime: v.seconds("uptime"), Wall: v.seconds("wall")}
	},
	"MPI-START": func(v *values) any {
		return MPIStart{Side: v.integer("n"), Iterations: v.integer("iterations"), Ranks: v.integer("ranks"),
			Uptime: v.seconds("uptime")}
	},
	"MPI-ITER": func(v *values) any {
		return MPIIter{Iteration: v.integer("iteration"), Residual: v.text("residual"),
			Checksum: v.text("checksum"), Uptime: v.seconds("uptime")}
	},
	"MPI-DONE": func(v *values) any {
		return MPIDone{Side: v.integer("n"), Iterations: v.integer("iterations"), Ranks: v.integer("ranks"),
			Residual: v.text("residual"), Checksum: v.text("checksum"), Seconds: v.seconds("seconds")}
	},
	"MPI-EXIT": func(v *values) any { return MPIExit{Status: v.integer("status")} },
	"CANARY-START": func(v *values) any {
		return CanaryStart{Me: v.text("me"), Peers: v.integer("peers"), Uptime: v.seconds("uptime")}
	},
	"CANARY": func(v *values) any {
		return CanaryStatus{Me: v.text("me"), Phase: v.text("phase"),
			Sent: v.count("sent"), Received: v.count("received"), Missing: v.count("missing"),
			Doubled: v.count("doubled"), Reordered: v.count("reordered"), Corrupt: v.count("corrupt"),
			Gap: v.seconds("gap")}
	},
	"CANARY-KERNEL": func(v *values) any {
		return CanaryKernel{Me: v.text("me"),
			UDPInErrors: v.count("udp-in-errors"), UDPReceiveBuffer: v.count("udp-receive-buffer"),
			UDPChecksum: v.count("udp-checksum"), UDPSendBuffer: v.count("udp-send-buffer"),
			TCPTimeouts: v.count("tcp-timeouts"), TCPRetransmits: v.count("tcp-retransmits"),
			TCPResets: v.count("tcp-resets"), Broken: v.count("broken"),
			DeviceRxDropped: v.count("device-rx-dropped"), DeviceTxDropped: v.count("device-tx-dropped"),
			DeviceErrors: v.count("device-errors"), Refused: v.count("refused"), Slipped: v.count("slipped")}
	},
	"CANARY-FINAL": func(v *values) any {
		f := CanaryFinal{Me: v.text("me"), From: v.text("from"), Wire: v.text("wire"),
			Sent: v.count("sent"), Received: v.count("received"), Doubled: v.count("doubled"), Reordered: v.count("reordered"), Gap: v.seconds("gap")}
		f.Lost = int64(f.Sent) - int64(f.Received)
		return f
	},
	"CANARY-END": func(v *values) any {
		return CanaryEnd{Me: v.text("me"), Peers: v.integer("peers"), Wires: v.integer("wires"), Corrupt: v.count("corrupt")}
	},
	"DIRTY-START": func(v *values) any {
		return DirtyStart{Pages: v.count("pages"), Ballast: v.count("ballast"), Threads: v.integer("threads"), Rate: v.number("rate"),
			Address: v.hexadecimal("address"), Uptime: v.seconds("uptime")}
	},
	"DIRTY":      func(v *values) any { return decodeDirty(v, false) },
	"DIRTY-END":  func(v *values) any { return decodeDirty(v, true) },
	"DIRTY-EXIT": func(v *values) any { return DirtyExit{Status: v.integer("status")} },
	"SECRET-START": func(v *values) any {
		return SecretStart{Bytes: v.count("bytes"), Status: v.integer("status"), Uptime: v.seconds("uptime")}
	},
	"SECRET":    func(v *values) any { return SecretState{State: v.text("state"), Uptime: v.seconds("uptime")} },
	"RESTARTED": func(v *values) any { return Restarted{Told: v.text("told")} },
	"HPCC-START": func(v *values) any {
		return HPCCStart{N: v.integer("n"), Ranks: v.integer("ranks"), Uptime: v.seconds("uptime")}
	},
	"HPCC": func(v *values) any { return HPCC{Section: v.text("section"), Uptime: v.seconds("uptime")} },
	"HPCC-DONE": func(v *values) any {
		return HPCCDone{Status: v.integer("status"), Success: v.integer("success") == 1, N: v.integer("n"), HPLSeconds: v.seconds("hpl-seconds"),
			HPLPassed: v.integer("hpl-passed"), HPLFailed: v.integer("hpl-failed"), PTRANSResidual: v.number("ptrans-residual"),
			RandomAccessErrors: v.count("random-access-errors"), FFTError: v.number("fft-error")}
	},
	"TALLY-START": func(v *values) any {
		return TallyStart{N: v.count("n"), Keys: v.count("keys"), Uptime: v.seconds("uptime")}
	},
	"TALLY": func(v *values) any {
		return Tally{N: v.count("n"), Bad: v.count("bad"), Reconnects: v.count("reconnects"), Failovers: v.count("failovers"),
			Syncs: v.count("syncs"), Scans: v.count("scans"), Lone: v.count("lone"), Master: v.text("master"),
			Replicas: v.integer("replicas"), Uptime: v.seconds("uptime")}
	},
	"TALLY-BAD": func(v *values) any {
		return TallyBad{What: v.text("what"), Host: v.text("host"), Want: v.count("want"), Got: v.text("got")}
	},
	"FLOW": func(v *values) any {
		return Flow{BytesPerS: v.number("rate"), RoundTrip: v.seconds("round-trip")}
	},
	"CHURN": func(v *values) any { return Churn{Bytes: v.count("bytes"), P99: v.seconds("p99")} },
	"DIRTY-BAD": func(v *values) any {
		return DirtyBad{Page: v.count("page"), Generation: v.count("generation"), Fault: v.text("fault"),
			FoundPage: v.count("found-page"), FoundGeneration: v.count("found-generation")}
	},
}
