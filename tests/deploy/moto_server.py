"""Runs moto 5.2 with two gaps filled that the AWS provider depends on.

moto garbles the IPv6 block of a subnet, and forgets the elastic addresses of a load balancer
(tests/findings/moto-load-balancer-addresses.sh).
"""

from moto.ec2.models.subnets import Subnet
from moto.elbv2.models import AvailabilityZone, ELBv2Backend
from moto.server import main

moto_filter = Subnet.get_filter_value
moto_create = ELBv2Backend.create_load_balancer
addresses_by_subnet = {}


def get_filter_value(subnet, name, *args):
    if name == "ipv6-cidr-block-association.association-id":
        return list(subnet.ipv6_cidr_block_associations)
    return moto_filter(subnet, name, *args)


def create_load_balancer(backend, **arguments):
    for mapping in arguments["subnet_mappings"]:
        addresses_by_subnet[mapping["SubnetId"]] = [{"AllocationId": mapping["AllocationId"]}]
    return moto_create(backend, **arguments)


Subnet.get_filter_value = get_filter_value
Subnet.ipv6_cidr_block_association_set = property(lambda subnet: list(subnet.ipv6_cidr_block_associations.values()))
ELBv2Backend.create_load_balancer = create_load_balancer
AvailabilityZone.load_balancer_addresses = property(lambda zone: addresses_by_subnet.get(zone.subnet_id))
main()
