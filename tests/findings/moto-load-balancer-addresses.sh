#!/usr/bin/env bash
# moto 5.2.5: a Network Load Balancer silently loses the elastic addresses that it was created with.
#
# Behaviour: CreateLoadBalancer accepts `SubnetMappings` with an `AllocationId`, but DescribeLoadBalancers returns no
# `LoadBalancerAddresses`. The ARN also has the path of an Application Load Balancer (`app/` instead of `net/`). The AWS
# provider 6.46.0 for Terraform therefore plans to update `subnet_mapping` again right after an apply.
# tests/deploy/moto_server.py restores the addresses.
#
# Output seen:
#   type network, ARN path app, addresses None
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$dir" moto==5.2.5 2>/dev/null

output=$(PYTHONPATH=$dir python3 - <<'END'
import boto3
from moto import mock_aws

with mock_aws():
    ec2, elb = (boto3.client(service, "us-east-1") for service in ("ec2", "elbv2"))
    mapping = {
        "SubnetId": ec2.describe_subnets()["Subnets"][0]["SubnetId"],
        "AllocationId": ec2.allocate_address(Domain="vpc")["AllocationId"],
    }
    elb.create_load_balancer(Name="example", Type="network", SubnetMappings=[mapping])
    balancer = elb.describe_load_balancers()["LoadBalancers"][0]
    path = balancer["LoadBalancerArn"].split("/")[1]
    print(f"type {balancer['Type']}, ARN path {path}, addresses {balancer['AvailabilityZones'][0].get('LoadBalancerAddresses')}")
END
)
echo "$output"
[[ $output == "type network, ARN path app, addresses None" ]]
