name: failing
services:
  broken: {image: shop/look, pull_policy: never, entrypoint: sh -c "exit 7"}
