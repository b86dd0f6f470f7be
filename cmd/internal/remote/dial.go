package remote

import (
	"context"

	"fermata/cmd/internal/lab/labnet"
	"fermata/protocol/api"
	"fermata/protocol/client"
)

// Conn is a connection to the leading coordinator. Its errors have hints that name flags and commands.
type Conn struct {
	api.OperatorClient
	Client *client.Client // makes the calls
}

// Close ends the connection and every call on it. The caller must no longer receive from a
// stream.
func (c *Conn) Close() error { return c.Client.Close() }

// Dial connects to the leading coordinator, as client.Dial does. It refuses the addresses of a lab from outside it.
func Dial(ctx context.Context, t Target) (*Conn, error) {
	if err := (labnet.Source{Addresses: t.Addresses, Certificate: t.Files.Cert}).Refuse(); err != nil {
		return nil, err
	}
	c, err := client.Dial(ctx, t.config())
	if err != nil {
		return nil, err
	}
	return &Conn{OperatorClient: c.Operator(), Client: c}, nil
}

func (t Target) config() client.Config {
	return client.Config{Addresses: t.Addresses, Plaintext: t.Plaintext, Files: t.Files, Hint: hint}
}
