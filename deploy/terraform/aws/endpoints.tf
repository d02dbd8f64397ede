# A Network Load Balancer gives each region fixed addresses. With instance targets, it preserves client addresses.

locals {
  addresses = {
    for region in var.regions :
    region => [for key, subnet in local.subnets : aws_eip.this[key].public_ip if subnet.region == region]
  }

  ports = merge(
    {
      6969 = { protocol = "TCP_UDP", target_protocol = "TCP_UDP", target_port = 6969 }
      # Encrypted again, so that a node can tell HTTPS from HTTP, as private.require_tls needs.
      443 = { protocol = "TLS", target_protocol = "TLS", target_port = 6969 }
    },
    # The instances' security group sees the client's address, and admits only admin_cidrs.
    length(var.admin_cidrs) == 0 ? {} : { 7070 = { protocol = "TLS", target_protocol = "TCP", target_port = 7070 } },
  )

  listeners = {
    for pair in setproduct(var.regions, keys(local.ports)) :
    "${pair[0]}-${pair[1]}" => merge(local.ports[pair[1]], { region = pair[0], port = pair[1] })
  }
}

resource "aws_eip" "this" {
  for_each = local.subnets
  region   = each.value.region
  domain   = "vpc"
  tags     = { Name = var.name }
}

resource "aws_lb" "this" {
  for_each                         = var.regions
  region                           = each.key
  name                             = var.name
  load_balancer_type               = "network"
  enable_cross_zone_load_balancing = true

  dynamic "subnet_mapping" {
    for_each = [for key, subnet in local.subnets : key if subnet.region == each.key]
    content {
      subnet_id     = aws_subnet.this[subnet_mapping.value].id
      allocation_id = aws_eip.this[subnet_mapping.value].id
    }
  }

  depends_on = [aws_internet_gateway.this]
}

resource "aws_lb_target_group" "this" {
  for_each               = local.listeners
  region                 = each.value.region
  name                   = "${var.name}-${each.value.port}"
  vpc_id                 = aws_vpc.this[each.value.region].id
  protocol               = each.value.target_protocol
  port                   = each.value.target_port
  preserve_client_ip     = true
  deregistration_delay   = 15
  connection_termination = true

  # A demoted node stays a target, because it still forwards announces.
  health_check {
    protocol            = "HTTP"
    port                = 7070
    path                = "/readyz?exclude=demoted"
    interval            = 5
    timeout             = 4
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_listener" "this" {
  for_each          = local.listeners
  region            = each.value.region
  load_balancer_arn = aws_lb.this[each.value.region].arn
  protocol          = each.value.protocol
  port              = each.value.port
  certificate_arn   = each.value.protocol == "TLS" ? aws_acm_certificate_validation.this[each.value.region].certificate_arn : null
  ssl_policy        = each.value.protocol == "TLS" ? "ELBSecurityPolicy-TLS13-1-2-2021-06" : null

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.this[each.key].arn
  }
}

resource "aws_route53_record" "region" {
  for_each = var.regions
  zone_id  = var.zone_id
  name     = "${each.key}.${var.domain}"
  type     = "A"
  ttl      = 30
  records  = local.addresses[each.key]
}

# A scrape reaches a partition owner, and this info hash is reserved for health checks.
resource "aws_route53_health_check" "region" {
  for_each          = var.regions
  type              = "HTTP_STR_MATCH"
  fqdn              = aws_lb.this[each.key].dns_name
  port              = 6969
  resource_path     = "/scrape?info_hash=tidings-healthchecka"
  search_string     = "d5:files"
  request_interval  = 10
  failure_threshold = 2
  tags              = { Name = "${var.name}-${each.key}" }
}

resource "aws_route53_record" "nearest" {
  for_each        = var.regions
  zone_id         = var.zone_id
  name            = var.domain
  type            = "A"
  ttl             = 30
  records         = local.addresses[each.key]
  set_identifier  = each.key
  health_check_id = aws_route53_health_check.region[each.key].id

  latency_routing_policy {
    region = each.key
  }
}
