package view

import (
	"fmt"
	"io"
	"net"
	"strconv"

	"fermata/cmd/internal/render"
)

// Executions is the output of "exec" for programs.
type Executions struct {
	Cluster string      `json:"cluster"`
	Guests  []Execution `json:"guests"`
}

// Execution is what a command has done in one guest.
type Execution struct {
	Guest      string `json:"guest"`
	ExitStatus *int   `json:"exit_status"` // null if there is an error
	Error      string `json:"error"`
	Stdout     string `json:"stdout"`
	Stderr     string `json:"stderr"`
	Truncated  bool   `json:"truncated"` // the command has printed more
}

// WriteTable writes nothing, because people have seen the output as it came.
func (Executions) WriteTable(io.Writer) error { return nil }

// Copies is the output of "cp".
type Copies struct {
	Cluster string `json:"cluster"`
	Guests  []Copy `json:"guests"`
}

// Copy is what was copied to or from one guest.
type Copy struct {
	Guest  string  `json:"guest"`
	Files  int     `json:"files"`
	Bytes  int64   `json:"bytes"`
	CopyMS float64 `json:"copy_ms"`
}

// WriteTable writes one line for each guest.
func (d Copies) WriteTable(w io.Writer) error {
	rows := render.NewRows("GUEST", "FILES", "SIZE", "TIME (ms)")
	for _, c := range d.Guests {
		rows.Add(c.Guest, c.Files, render.Bytes(c.Bytes), render.Millis(c.CopyMS))
	}
	return rows.Write(w)
}

// Forwards is the output of "forward".
type Forwards struct {
	Cluster string    `json:"cluster"`
	Guest   string    `json:"guest"`
	Ports   []Forward `json:"ports"`
}

// Forward is one forwarded port.
type Forward struct {
	Local    string `json:"local"` // HOST:PORT
	Port     uint16 `json:"port"`
	Loopback string `json:"loopback"` // the guest's address that has the port, such as localhost; empty: that of its card
}

// WriteTable writes one line for each port.
func (d Forwards) WriteTable(w io.Writer) error {
	rows := render.NewRows("LOCAL", "GUEST", "PORT")
	for _, f := range d.Ports {
		port := strconv.Itoa(int(f.Port))
		if f.Loopback != "" {
			port = net.JoinHostPort(f.Loopback, port)
		}
		rows.Add(f.Local, d.Cluster+"/"+d.Guest, port)
	}
	return rows.Write(w)
}

// Logins is the output of "cluster wait".
type Logins struct {
	Cluster string   `json:"cluster"`
	Guests  []string `json:"guests"`
	WaitMS  float64  `json:"wait_ms"`
}

// WriteTable writes one sentence.
func (d Logins) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintf(w, "cluster %s accepts logins to %s\n", render.Clean(d.Cluster), render.Clean(joined(d.Guests)))
	return err
}
