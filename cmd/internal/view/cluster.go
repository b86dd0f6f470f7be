package view

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Clusters is the output of "cluster list".
type Clusters struct {
	Clusters []Cluster `json:"clusters"`
}

// Cluster is the output of "cluster show".
type Cluster struct {
	Name    string   `json:"name"`
	State   string   `json:"state"` // stopped, starting, running, degraded, ended, stopping or broken
	Reason  string   `json:"reason"`
	Epoch   uint64   `json:"epoch"`
	Created Instant  `json:"created"`
	Guests  []Guest  `json:"guests"`
	Uplinks []Uplink `json:"uplinks"`
	Spec    string   `json:"spec_yaml"`

	Leftovers []Guest  `json:"leftovers"` // guests of an earlier incarnation of the cluster that still exist on some node
	Schedule  Schedule `json:"checkpoint_schedule"`
	Desired   string   `json:"desired_state"` // running or stopped
	Recovery  Recovery `json:"recovery"`
	Job       *Job     `json:"job,omitempty"`  // only for the cluster of a batch job
	Tier      *Tier    `json:"tier,omitempty"` // only for a cluster with transient checkpoints

	Ports []Port `json:"ports,omitempty"` // that are open on this machine
}

// Job is the batch job that has a cluster, or had it last.
type Job struct {
	ID    string  `json:"id"`
	UID   uint32  `json:"uid"`
	Ended Instant `json:"ended"` // null while it runs
}

func ofJob(m *api.Cluster) *Job {
	if m.GetJob() == nil {
		return nil
	}
	return &Job{ID: m.GetJob().GetId(), UID: m.GetJob().GetUid(), Ended: instant(m.GetJobEndedUnixNs())}
}

// Uplink connects a network to a bridge of a node.
type Uplink struct {
	Network        string `json:"network"`
	Node           string `json:"node"`
	Bridge         string `json:"bridge"`
	Outside        string `json:"outside"` // drop, allow, hold-until-durable or hold-until-replicated
	FramesReceived uint64 `json:"frames_received"`
	FramesSent     uint64 `json:"frames_sent"`
	FramesWaiting  uint64 `json:"frames_waiting"` // held until a checkpoint is durable
	FramesDropped  uint64 `json:"frames_dropped"`
	FramesSpoofed  uint64 `json:"frames_spoofed"` // frames from outside with the address of a guest's card; they did not divert its traffic
}

// Guest is one guest of a cluster or of a node.
type Guest struct {
	Name        string `json:"name"`
	Cluster     string `json:"cluster"`
	Node        string `json:"node"`
	State       string `json:"state"` // absent, running, paused, waiting (for lazy memory), dead or unknown
	MemoryBytes uint64 `json:"memory_bytes"`
	VCPUs       uint32 `json:"vcpus"`
	PID         int32  `json:"pid"`
	Adopted     bool   `json:"adopted"` // Fermata did not start its QEMU
	NICs        []NIC  `json:"nics"`

	Epoch  uint64  `json:"epoch"`  // epoch in which its present incarnation began
	Reason string  `json:"reason"` // why it has ended or is paused
	Ended  Instant `json:"ended"`  // null if it has not ended, or if the time is unknown

	Resets Resets `json:"resets,omitzero"`

	DiskMissingBytes uint64  `json:"disk_missing_bytes"` // data of lazy disks that its node has not copied yet
	LazyMemory       Arrival `json:"lazy_memory,omitzero"`

	PinnedCPUs []uint32 `json:"pinned_cpus,omitempty"` // processor of the node for each vCPU, if the guest is pinned
}

// NIC is one network card of a guest, with the fabric's counters.
type NIC struct {
	Name           string `json:"name"`
	Network        string `json:"network"`
	MAC            string `json:"mac"`
	FramesReceived uint64 `json:"frames_received"`
	FramesSent     uint64 `json:"frames_sent"`
	FramesDropped  uint64 `json:"frames_dropped"`
	FramesHeld     uint64 `json:"frames_held"`
	FramesRecorded uint64 `json:"frames_recorded"` // frames that became part of a checkpoint
	FramesInjected uint64 `json:"frames_injected"` // frames delivered from the checkpoint after a restart
	FramesSpoofed  uint64 `json:"frames_spoofed"`  // frames that the guest sent with the address of another card; they did not divert its traffic

	Drops  map[string]uint64 `json:"drops"`  // frames_dropped by reason
	Bridge string            `json:"bridge"` // bridge of the node to which the card is connected, if Fermata does not switch its network

	Transport       string `json:"transport"`        // switch or kernel; empty on a bridge
	FramesReordered uint64 `json:"frames_reordered"` // may have been overtaken after an aborted cut or a fault

	Address string `json:"address,omitempty"` // that the gateway of its network gives it

	Refusals map[string]uint64 `json:"refusals,omitempty"` // by that gateway since its start, by reason
}

// OfClusters converts the coordinator's answer, and sorts the clusters by name.
func OfClusters(m *api.ListClustersReply) Clusters {
	return Clusters{collect(m.GetClusters(), OfCluster, func(c Cluster) string { return c.Name })}
}

// OfCluster converts a cluster of the API.
func OfCluster(m *api.Cluster) Cluster {
	return Cluster{
		Name:    m.GetName(),
		State:   word("CLUSTER_STATE_", m.GetState().String()),
		Reason:  m.GetReason(),
		Epoch:   m.GetEpoch(),
		Created: instant(m.GetCreatedUnixNs()),
		Guests:  ofGuests(m.GetGuests()),
		Uplinks: collect(m.GetUplinks(), ofUplink, func(u Uplink) string { return u.Network }),
		Spec:    string(m.GetSpecYaml()),

		Leftovers: ofGuests(m.GetLeftovers()),
		Schedule:  ofSchedule(m.GetSchedule()),
		Desired:   word("CLUSTER_STATE_", m.GetDesiredState().String()),
		Recovery:  ofRecovery(m.GetRecovery()),
		Job:       ofJob(m),
		Tier:      ofTier(m.GetTier()),
	}
}

func ofUplink(m *api.UplinkStatus) Uplink {
	u := m.GetUplink()
	return Uplink{
		Network: u.GetNetwork(), Node: m.GetNode(), Bridge: u.GetBridge(),
		Outside:        strings.ReplaceAll(word("OUTSIDE_", u.GetOutside().String()), "_", "-"),
		FramesReceived: m.GetFramesReceived(), FramesSent: m.GetFramesSent(),
		FramesWaiting: m.GetFramesWaiting(), FramesDropped: m.GetFramesDropped(), FramesSpoofed: m.GetFramesSpoofed(),
	}
}

func ofGuests(ms []*api.GuestStatus) []Guest {
	// Sort by cluster first, since a node may have guests of several. No name contains a zero byte.
	return collect(ms, ofGuest, func(g Guest) string { return g.Cluster + "\x00" + g.Name })
}

func ofGuest(m *api.GuestStatus) Guest {
	return Guest{
		Name:        m.GetName(),
		Cluster:     m.GetCluster(),
		Node:        m.GetNode(),
		State:       guestState(m),
		Resets:      ofResets(m.GetResets()),
		LazyMemory:  ofArrival(m.GetMemory()),
		MemoryBytes: m.GetMemoryBytes(),
		VCPUs:       m.GetVcpus(),
		PinnedCPUs:  m.GetPinnedCpus(),
		PID:         m.GetPid(),
		Adopted:     m.GetAdopted(),
		NICs:        collect(m.GetNics(), ofNIC, func(n NIC) string { return n.Name }),

		Epoch: m.GetEpoch(), Reason: m.GetReason(), Ended: instant(m.GetEndedUnixNs()), DiskMissingBytes: m.GetDiskMissingBytes(),
	}
}

func guestState(m *api.GuestStatus) string {
	if m.GetState() == api.GuestState_GUEST_STATE_PAUSED && (m.GetMemory().GetWaiting() || m.GetAwaitsImage()) {
		return "waiting"
	}
	return word("GUEST_STATE_", m.GetState().String())
}

func ofNIC(m *api.NICStatus) NIC {
	var transport string
	if m.GetKernel() {
		transport = "kernel"
	} else if m.GetBridge() == "" {
		transport = "switch"
	}
	return NIC{
		Name: m.GetName(), Network: m.GetNetwork(), MAC: m.GetMac(), Address: m.GetAddress(),
		FramesReceived: m.GetFramesReceived(), FramesSent: m.GetFramesSent(),
		FramesDropped: m.GetFramesDropped(), FramesHeld: m.GetFramesHeld(), FramesSpoofed: m.GetFramesSpoofed(),
		FramesRecorded: m.GetFramesRecorded(), FramesInjected: m.GetFramesInjected(), Drops: maps.Clone(m.GetDrops()),
		Bridge: m.GetBridge(), Refusals: maps.Clone(m.GetRefusals()),
		Transport: transport, FramesReordered: m.GetFramesReordered(),
	}
}

// WriteTable writes one line for each cluster.
func (d Clusters) WriteTable(w io.Writer) error {
	rows := render.NewRows("NAME", "STATE", "EPOCH", "GUESTS", "NODES", "MEMORY", "CREATED", "REASON")
	for _, c := range d.Clusters {
		var memory uint64
		nodes := map[string]bool{}
		for _, g := range c.Guests {
			memory += g.MemoryBytes
			if g.Node != "" {
				nodes[g.Node] = true
			}
		}
		rows.Add(c.Name, c.State, c.Epoch, runningOf(c.Guests), len(nodes), render.Bytes(memory), render.Time(c.Created.Time), c.problems())
	}
	return rows.Write(w)
}

// problems returns why the cluster does not run as it should, what is done about that, and why its
// automatic checkpoints fail.
func (c Cluster) problems() string {
	all := slices.DeleteFunc([]string{c.Reason, c.Recovery.nextStep(c.Name), c.Schedule.problem(), c.Tier.problem()}, func(s string) bool { return s == "" })
	return strings.Join(all, "; ")
}

// runningOf returns how many of the guests are running, such as 3/4.
func runningOf(guests []Guest) string {
	running := 0
	for _, g := range guests {
		if g.State == "running" {
			running++
		}
	}
	return fmt.Sprintf("%d/%d", running, len(guests))
}

// WriteTable writes the cluster, its guests, their NICs and the uplinks. Only the other formats
// contain the specification.
func (c Cluster) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("name", c.Name)
	f.Add("state", c.State)
	if c.Desired == "running" && c.State != c.Desired {
		f.Add("desired state", c.Desired)
	}
	f.Add("reason", c.Reason)
	f.Add("epoch", c.Epoch)
	f.Add("created", render.Time(c.Created.Time))
	if j := c.Job; j != nil {
		f.Add("job", fmt.Sprintf("%s of user %d", j.ID, j.UID))
		f.Add("job ended", render.Time(j.Ended.Time))
	}
	if c.Schedule.IntervalMs > 0 {
		c.Schedule.add(&f)
	}
	c.Tier.add(&f)
	if r := c.Recovery; r.Mode == "ask" || r.Mode == "auto" || r.Fencing != "off" {
		r.add(&f, c.Name)
	}
	if err := f.Write(w); err != nil {
		return err
	}
	if len(c.Guests) == 0 {
		return nil
	}
	if err := writeGuests(w, c.Guests); err != nil {
		return err
	}
	for _, g := range c.Leftovers {
		_, err := fmt.Fprintf(w, "\nleft from an earlier incarnation (epoch %d): guest %s on node %s, %s", g.Epoch, g.Name, g.Node, g.State)
		if err != nil {
			return err
		}
	}
	if len(c.Leftovers) > 0 {
		if _, err := fmt.Fprintln(w); err != nil {
			return err
		}
	}
	if err := writeNICs(w, c.Guests); err != nil {
		return err
	}
	if err := writePorts(w, c.Ports); err != nil {
		return err
	}
	if err := writeRefusals(w, c.Guests); err != nil || len(c.Uplinks) == 0 {
		return err
	}
	rows := render.NewRows("NETWORK", "UPLINK", "NODE", "OUTSIDE", "RECEIVED", "SENT", "DROPPED", "WAITING")
	for _, u := range c.Uplinks {
		rows.Add(u.Network, u.Bridge, u.Node, u.Outside, u.FramesReceived, u.FramesSent, u.FramesDropped, u.FramesWaiting)
	}
	return section(w, rows)
}

func writeGuests(w io.Writer, guests []Guest) error {
	rows := render.NewRows("GUEST", "NODE", "STATE", "MEMORY", "VCPUS", "PID", "REASON")
	for _, g := range guests {
		rows.Add(g.Name, g.Node, g.State, render.Bytes(g.MemoryBytes), g.VCPUs, g.pid(), g.Resets.after(g.why()))
	}
	return section(w, rows)
}

// why returns why the guest has ended or is paused and, if known, when it ended. For other guests,
// it says how much of their disks is missing.
func (g Guest) why() string {
	if g.Reason == "" && g.LazyMemory.MissingBytes > 0 {
		return "lazy memory: " + render.Bytes(g.LazyMemory.MissingBytes) + " missing"
	}
	if g.Reason == "" && g.DiskMissingBytes > 0 {
		return "lazy disks: " + render.Bytes(g.DiskMissingBytes) + " missing"
	}
	if g.Ended.IsZero() {
		return g.Reason
	}
	return g.Reason + " at " + render.Time(g.Ended.Time)
}

// pid returns the process ID of the guest as text, or an empty string without a process.
func (g Guest) pid() string {
	if g.PID == 0 {
		return ""
	}
	return fmt.Sprint(g.PID)
}

// dropped returns the number of dropped frames, with the number for each reason.
func (n NIC) dropped() string {
	var why []string
	for _, reason := range slices.Sorted(maps.Keys(n.Drops)) {
		if frames := n.Drops[reason]; frames > 0 {
			why = append(why, fmt.Sprintf("%s %d", reason, frames))
		}
	}
	if why == nil {
		return fmt.Sprint(n.FramesDropped)
	}
	return fmt.Sprintf("%d (%s)", n.FramesDropped, strings.Join(why, ", "))
}

func writeNICs(w io.Writer, guests []Guest) error {
	rows, any := render.NewRows("GUEST", "NIC", "NETWORK", "MAC", "RECEIVED", "SENT", "DROPPED", "HELD", "RECORDED"), false
	for _, g := range guests {
		for _, n := range g.NICs {
			network := n.Network
			if n.Bridge != "" {
				network += " (bridge " + n.Bridge + ")"
			}
			if n.FramesReordered > 0 {
				network += fmt.Sprintf(" (kernel, %d reordered)", n.FramesReordered)
			} else if n.Transport == "kernel" {
				network += " (kernel)"
			}
			if n.Address != "" {
				network += " (" + n.Address + ")"
			}
			rows.Add(g.Name, n.Name, network, n.MAC, n.FramesReceived, n.FramesSent, n.dropped(), n.FramesHeld, n.FramesRecorded)
			any = true
		}
	}
	if !any {
		return nil
	}
	return section(w, rows)
}

// section writes rows after an empty line.
func section(w io.Writer, rows interface{ Write(io.Writer) error }) error {
	if _, err := io.WriteString(w, "\n"); err != nil {
		return err
	}
	return rows.Write(w)
}

// Deleted is the output of "cluster delete", "checkpoints delete" and "node forget".
type Deleted struct {
	Deleted    string  `json:"deleted"`
	FreedBytes *uint64 `json:"freed_bytes,omitempty"` // checkpoints only

	Dropped []string `json:"dropped,omitempty"` // transient checkpoints that were given up with a cluster

	Unconfirmed []string `json:"unconfirmed_guests,omitempty"` // of a cluster; see Down
}

// WriteTable writes one line.
func (d Deleted) WriteTable(w io.Writer) error {
	if len(d.Dropped) > 0 {
		d.Deleted += " and its transient checkpoints " + strings.Join(d.Dropped, ", ")
	}
	line := []string{"deleted " + d.Deleted}
	if d.FreedBytes != nil {
		line = append(line, render.Bytes(*d.FreedBytes)+" freed")
	}
	_, err := fmt.Fprintln(w, strings.Join(line, ", "))
	return err
}

// Released is the output of "release".
type Released struct {
	Deleted string `json:"deleted"` // the cluster, of which only the record is gone
}

// WriteTable writes one line.
func (d Released) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintln(w, "released the guests of", d.Deleted)
	return err
}
