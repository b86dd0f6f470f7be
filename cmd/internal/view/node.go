package view

import (
	"fmt"
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/internal/nodestate"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/identity"
)

// Nodes is the output of "node list".
type Nodes struct {
	Nodes []Node `json:"nodes"`
}

// Node is the output of "node show".
type Node struct {
	Name            string   `json:"name"`
	State           string   `json:"state"` // alive, cordoned, no-repository or lost
	Alive           bool     `json:"alive"`
	LastSeen        Instant  `json:"last_seen"`
	Address         string   `json:"address"`
	FabricAddress   string   `json:"fabric_address"`
	MemoryBytes     uint64   `json:"memory_bytes"`
	MemoryFreeBytes uint64   `json:"memory_free_bytes"`
	CPUs            uint32   `json:"cpus"`
	CPUVendor       string   `json:"cpu_vendor"` // empty if the agent does not report it
	QEMUVersion     string   `json:"qemu_version"`
	Kernel          string   `json:"kernel"`
	KVM             bool     `json:"kvm"`
	Version         string   `json:"version"`
	Incarnation     string   `json:"incarnation"`
	Bridges         []string `json:"bridges"`            // bridges that networks may use
	Repository      string   `json:"repository_problem"` // why the node cannot use the repository; empty if it can
	Cordon          string   `json:"cordon"`             // why no guests are placed on the node; empty if they may be
	Guests          []Guest  `json:"guests"`

	Tier        *NodeTier `json:"tier,omitempty"`
	OldGateways []string  `json:"old_gateways,omitempty"` // CLUSTER/NETWORK of those that an upgrade has left running

	KernelNetwork *KernelNetwork `json:"kernel_network,omitempty"` // nil: the node does not offer the transport kernel

	// CertificateExpires is the zero instant for a node without a certificate.
	CertificateExpires Instant `json:"certificate_expires"`
}

// KernelNetwork is where a node exchanges the frames of networks with the transport kernel.
type KernelNetwork struct {
	Address  string `json:"address"`
	Port     uint32 `json:"port"`
	MTUBytes uint32 `json:"mtu_bytes"` // the largest that a network can have
}

func ofKernelNetwork(m *api.KernelNetwork) *KernelNetwork {
	if m == nil {
		return nil
	}
	return &KernelNetwork{Address: m.GetAddress(), Port: m.GetPort(), MTUBytes: m.GetMtu()}
}

// OfNodes converts the coordinator's answer, and sorts the nodes by name.
func OfNodes(m *api.ListNodesReply) Nodes {
	return Nodes{collect(m.GetNodes(), OfNode, func(n Node) string { return n.Name })}
}

// OfNode converts a node of the API.
func OfNode(m *api.NodeInfo) Node {
	return Node{
		Name: m.GetName(), State: string(nodestate.Of(m, m.GetAlive())),
		Alive: m.GetAlive(), LastSeen: instant(m.GetLastSeenUnixNs()),
		Address: m.GetAddress(), FabricAddress: m.GetFabricAddress(),
		MemoryBytes: m.GetMemoryBytes(), MemoryFreeBytes: m.GetMemoryFreeBytes(), CPUs: m.GetCpus(),
		QEMUVersion: m.GetQemuVersion(), Kernel: m.GetKernel(), KVM: m.GetKvm(), CPUVendor: m.GetCpuVendor(),
		Version: m.GetVersion(), Incarnation: m.GetIncarnation(), OldGateways: m.GetOldGateways(),
		Bridges: append([]string{}, m.GetBridges()...), Repository: m.GetRepositoryProblem(),
		Cordon: m.GetCordon(), Guests: ofGuests(m.GetGuests()), Tier: ofNodeTier(m.GetTier()),

		KernelNetwork:      ofKernelNetwork(m.GetKernelNetwork()),
		CertificateExpires: instant(m.GetCertificateNotAfterUnixNs()),
	}
}

// WriteTable writes one line for each node, and warns of certificates that expire soon.
func (d Nodes) WriteTable(w io.Writer) error {
	rows := render.NewRows("NAME", "STATE", "ADDRESS", "GUESTS", "FREE", "MEMORY", "CPUS", "KVM", "QEMU", "LAST SEEN")
	for _, n := range d.Nodes {
		rows.Add(n.Name, n.State, n.Address, len(n.Guests), render.Bytes(n.MemoryFreeBytes), render.Bytes(n.MemoryBytes),
			n.CPUs, yesNo(n.KVM), n.QEMUVersion, render.Time(n.LastSeen.Time))
	}
	if err := rows.Write(w); err != nil {
		return err
	}
	for _, n := range d.Nodes {
		if text := n.certificateWarning(time.Now()); text != "" {
			if _, err := fmt.Fprintf(w, "warning: the certificate of node %s %s; renew it with: fermata certs renew\n", n.Name, text); err != nil {
				return err
			}
		}
	}
	return nil
}

// WriteTable writes the node and its guests.
func (n Node) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("name", n.Name)
	f.Add("state", n.State)
	f.Add("cordon", n.Cordon)
	f.Add("last seen", render.Time(n.LastSeen.Time))
	f.Add("address", n.Address)
	f.Add("fabric", n.FabricAddress)
	if k := n.KernelNetwork; k != nil {
		f.Add("kernel network", fmt.Sprintf("%s:%d, MTU up to %d", k.Address, k.Port, k.MTUBytes))
	}
	f.Add("memory", render.Bytes(n.MemoryFreeBytes)+" free of "+render.Bytes(n.MemoryBytes))
	n.Tier.add(&f)
	f.Add("cpus", n.CPUs)
	f.Add("cpu vendor", n.CPUVendor)
	f.Add("kvm", yesNo(n.KVM))
	f.Add("qemu", n.QEMUVersion)
	f.Add("kernel", n.Kernel)
	if n.Repository != "" {
		f.Add("repository", n.Repository)
	}
	if len(n.Bridges) > 0 {
		f.Add("bridges", strings.Join(n.Bridges, ", "))
	}
	if at := n.CertificateExpires.Time; !at.IsZero() {
		text := n.certificateWarning(time.Now())
		if text == "" {
			text = "expires on " + at.UTC().Format(time.DateOnly)
		}
		f.Add("certificate", text)
	}
	f.Add("version", n.Version)
	if len(n.OldGateways) > 0 {
		f.Add("old gateways", strings.Join(n.OldGateways, ", ")+"; a restart or rollback of the cluster replaces them")
	}
	f.Add("incarnation", n.Incarnation)
	if err := f.Write(w); err != nil {
		return err
	}
	if len(n.Guests) == 0 {
		return nil
	}
	rows := render.NewRows("CLUSTER", "GUEST", "STATE", "MEMORY", "VCPUS", "PID")
	for _, g := range n.Guests {
		rows.Add(g.Cluster, g.Name, g.State, render.Bytes(g.MemoryBytes), g.VCPUs, g.pid())
	}
	return section(w, rows)
}

// certificateWarning returns a warning if the node's certificate has expired or expires
// soon, and an empty string otherwise.
func (n Node) certificateWarning(now time.Time) string {
	at := n.CertificateExpires.Time
	left := at.Sub(now)
	switch {
	case at.IsZero() || left > identity.WarnBefore:
		return ""
	case left <= 0:
		return "expired on " + at.UTC().Format(time.DateOnly)
	default:
		return fmt.Sprintf("expires on %s, in %s", at.UTC().Format(time.DateOnly),
			plural.Count(int(left.Hours()/24), "day"))
	}
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
