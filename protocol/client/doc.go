// Package client controls Fermata from a Go program or test: it runs clusters, takes checkpoints and returns to them,
// injects faults, and reaches the consoles and ports of guests. The directory example has a whole program.
//
//	c, err := client.Dial(ctx, client.Lab(dir))
//	...
//	defer c.Close()
//	start, err := c.Checkpoint(ctx, &api.CheckpointRequest{Cluster: "demo"})
//	_, err = c.Inject(ctx, "demo", &api.Fault{Kind: "pause", Guests: []string{"g1"}, ForMs: 500})
//	_, err = c.Rollback(ctx, start.GetId())
//
// The messages are those of package api, and every error has a class of package fault. After an error of class
// unknown, the request may have taken effect.
//
// The path of Fermata's module is fermata, so another module needs a copy of the source and a replace directive:
//
//	go mod edit -require=fermata@v0.0.0 -replace=fermata=../fermata
//	go build -mod=mod
package client
