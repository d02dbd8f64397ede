locals {
  private = lookup(var.settings, "private.enabled", "false") == "true"

  user_data = {
    for region in var.regions : region => templatefile("${path.module}/user-data.sh.tftpl", {
      name    = var.name
      region  = region
      regions = var.regions
      domain  = var.domain
      package = var.package
      private = local.private
      secret  = aws_secretsmanager_secret.this.name
      # The delay covers the load balancer's health checks, which need 10 seconds to fail.
      settings = merge({ "admin.listen" = "0.0.0.0:7070", "node.shutdown_delay" = "15s" }, var.settings)
    })
  }
}

resource "aws_launch_template" "node" {
  for_each               = var.regions
  region                 = each.key
  name_prefix            = "${var.name}-"
  image_id               = lookup(var.image_ids, each.key, "resolve:ssm:/aws/service/debian/release/13/latest/amd64")
  instance_type          = var.instance_type
  key_name               = var.key_name
  vpc_security_group_ids = [aws_security_group.node[each.key].id]
  user_data              = base64encode(local.user_data[each.key])

  iam_instance_profile {
    arn = aws_iam_instance_profile.node.arn
  }

  metadata_options {
    http_tokens = "required"
  }

  # Snapshots contain peer addresses.
  block_device_mappings {
    device_name = "/dev/xvda"
    ebs {
      volume_size = 20
      volume_type = "gp3"
      encrypted   = true
      # Whatever ends an instance, its disk may have the last copy of the users and totals.
      delete_on_termination = !local.private
    }
  }
}

resource "aws_autoscaling_group" "nodes" {
  for_each                  = var.regions
  region                    = each.key
  name_prefix               = "${var.name}-"
  min_size                  = var.nodes_per_region
  max_size                  = var.nodes_per_region
  vpc_zone_identifier       = [for key, subnet in local.subnets : aws_subnet.this[key].id if subnet.region == each.key]
  target_group_arns         = [aws_lb_target_group.announce[each.key].arn]
  health_check_grace_period = 600

  # In private mode, a node is unready while it copies the data, and all can be unready together. Replacing them then
  # would leave only empty ones.
  health_check_type = local.private ? "EC2" : "ELB"

  launch_template {
    id      = aws_launch_template.node[each.key].id
    version = aws_launch_template.node[each.key].latest_version
  }

  # Starts a new instance before it stops an old one. That follows a timer, so private mode uses `tidings cluster leave` instead.
  dynamic "instance_refresh" {
    for_each = local.private ? [] : ["Rolling"]
    content {
      strategy = instance_refresh.value
      preferences {
        min_healthy_percentage = 100
        max_healthy_percentage = 110
        instance_warmup        = 180
      }
    }
  }

  dynamic "tag" {
    for_each = ["Name", "tidings-cluster"]
    content {
      key                 = tag.value
      value               = var.name
      propagate_at_launch = true
    }
  }

  depends_on = [aws_route.ipv4, aws_route.ipv6, aws_iam_role_policy.node, aws_secretsmanager_secret_version.this]
}
