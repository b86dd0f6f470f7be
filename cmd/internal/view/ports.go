package view

import (
	"fmt"
	"io"

	"fermata/cmd/internal/render"
)

// Ports is the output of "cluster ports".
type Ports struct {
	Cluster     string `json:"cluster"`
	PID         int    `json:"pid"` // of the process that keeps them open; 0: there is none
	Ports       []Port `json:"ports"`
	LastFailure string `json:"last_failure"` // when and why a connection has failed on its way
}

// Port is a port of a container that is open on this machine.
type Port struct {
	Guest     string `json:"guest"`
	Service   string `json:"service"`   // empty without a Compose file
	Local     string `json:"local"`     // HOST:PORT
	Published uint16 `json:"published"` // that PORT
	Port      uint16 `json:"port"`      // of the guest
	Protocol  string `json:"protocol"`  // tcp or udp
}

// WriteTable writes the process, and one line for each port.
func (d Ports) WriteTable(w io.Writer) error {
	if d.PID == 0 {
		_, err := fmt.Fprintf(w, "cluster %s has no open ports on this machine\n", render.Clean(d.Cluster))
		return err
	}
	var f render.Fields
	f.Add("process", d.PID)
	if d.LastFailure != "" {
		f.Add("last failure", d.LastFailure)
	}
	if err := f.Write(w); err != nil {
		return err
	}
	return writePorts(w, d.Ports)
}

func writePorts(w io.Writer, ports []Port) error {
	if len(ports) == 0 {
		return nil
	}
	rows := render.NewRows("LOCAL", "GUEST", "PORT")
	for _, p := range ports {
		rows.Add(p.Local, p.Guest, fmt.Sprintf("%d/%s", p.Port, p.Protocol))
	}
	return section(w, rows)
}
