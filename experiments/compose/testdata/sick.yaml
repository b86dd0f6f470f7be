name: sick
services:
  broken: {image: shop/look, pull_policy: never, healthcheck: {test: "echo no quorum; false", retries: 1}}
